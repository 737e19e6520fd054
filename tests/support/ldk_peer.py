"""LDK as a process of a test: the simulator's driver, and what tests want to know besides."""

import asyncio

from chain_rpc import JsonRpc
from peers import PAYMENT_S, START_S, Peer, SettledPayment
from waiting import until

from lnsim.peers.foreign.ldk import EVENT_S, LdkDriver, LdkFailed

__all__ = ["LdkFailed", "LdkPeer", "hop"]


class LdkPeer(LdkDriver, Peer):
    """One LDK node. Options (fees, anchors, announced, port, ...) are those of its peer.mjs, by their names there."""

    def __init__(
        self, chain: JsonRpc, name: str = "ldk", seed: bytes | None = None, **options: object
    ) -> None:
        Peer.__init__(self, chain, name)
        if seed:
            options["seed"] = seed.hex()
        LdkDriver.__init__(self, "node", name, self.child.directory, self.chain_at, **options)
        self._reading: asyncio.Task | None = None

    @property
    def wallet_url(self) -> str:
        return self.chain.url

    async def open_wallet(self) -> None:
        """Its coins are the chain's own."""

    async def start(self) -> None:
        await self.child.start(*await self.command(), stdin=True)
        self._reading = asyncio.create_task(self._read())
        await self.event("started", timeout_s=START_S)

    async def stop(self) -> None:
        await self.child.end(lambda process: process.stdin.close())
        if self._reading:
            await self._reading
        await self.leave()

    def say(self, line: bytes) -> None:
        self.child.check()
        self.child.process.stdin.write(line + b"\n")

    async def _read(self) -> None:
        while line := await self.child.process.stdout.readline():
            self.heard(line)
        self.ended()

    async def synced(self, height: int) -> None:
        async def there() -> bool:
            return await self.height() >= height

        await until(there, EVENT_S, f"{self.name}: block {height}")

    async def pay_route(
        self, bolt11: str, *paths: list[dict], timeout_s: float = PAYMENT_S
    ) -> SettledPayment:
        """Pay along exactly these paths, whatever they are worth; hops as `hop` makes them."""
        return await self.outcome(await self.do("pay_route", bolt11=bolt11, paths=list(paths)), timeout_s)

    async def graph(self) -> dict:
        """{"channels": [...], "nodes": [...]} as gossip taught it."""
        return await self.do("graph")

    async def hold(self, on: bool = True) -> None:
        """Leave incoming payments unanswered until `do("claim", payment_hash=...)` or `do("fail", ...)`."""
        await self.do("set", hold=on)


def hop(node_id: str, short_channel_id: int, fee_msat: int, cltv_expiry_delta: int) -> dict:
    """A hop of `pay_route`: fee and delta are for what comes behind it; the last one's are amount and final delta."""
    return {
        "node_id": node_id,
        "short_channel_id": str(short_channel_id),
        "fee_msat": fee_msat,
        "cltv_expiry_delta": cltv_expiry_delta,
    }
