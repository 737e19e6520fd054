"""Our node and one real peer with channels between them, and the faults that the matrix injects."""

import asyncio
import shutil
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path

import cluster_node
from bitcoin import Bitcoin
from lossy_node import US, LossyNode
from neighbour import NEIGHBOURS, Neighbour
from programs import bitcoind_version
from scenes import CHANNEL_SAT, PUSH_MSAT, open_channel, seen_by_both, session_of

from lnsim.peers.foreign.driver import PeerChannel
from lnsim.process.api_client import CallFailed
from lnsim.process.waiting import wait_until

STEP_S = 180  # until a message is sent, and again until all is mended
POLL_S = 0.3
OPEN_TRIES, OPEN_PAUSE_S = 3, 3.0
# Its default. After a restart it locks in only channels whose funding is in a block that it reads again.
SETTINGS = {"core-lightning": ("rescan=15",)}


class Pair:
    def __init__(self, chain, node: LossyNode, friend, fault: str) -> None:
        self.chain, self.node, self.friend, self.fault = chain, node, friend, fault
        self._begun: list[asyncio.Task] = []
        self.usable: dict[str, str] = {}  # the opener of each channel that both should have, by funding txid
        self.abandoned: set[str] = set()  # ids of channels that we signed, and that the peer never funds

    def begin(self, call: Coroutine) -> None:
        """Its answer may be lost with the fault: what counts is the state afterwards."""
        self._begun.append(asyncio.create_task(call))

    async def calls_answered(self) -> None:
        """Until then the caller's node may try again."""
        await asyncio.wait(self._begun, timeout=STEP_S)
        await self.end_calls()

    async def end_calls(self) -> None:
        for task in self._begun:
            task.cancel()
        await asyncio.gather(*self._begun, return_exceptions=True)
        self._begun.clear()

    async def strike(self, *, at_once: bool = False) -> None:
        """The fault, once the step's message is lost. Returns when the two are connected again."""
        node, friend = self.node, self.friend
        if at_once:
            node.lost.set()
        else:
            try:
                await asyncio.wait_for(node.lost.wait(), STEP_S)
            except TimeoutError as late:
                late.add_note(
                    f"the message was never sent; calls: {self._begun}\n{await seen_by_both(node, friend)}"
                )
                raise
        before = await session_of(node, friend)
        if self.fault == "kill_us":
            await node.backend.kill()
        elif self.fault == "kill_them":
            friend.child.kill()
            await friend.child.process.wait()
        node.cut()
        if self.fault == "kill_us":
            await node.backend.start()
        elif self.fault == "kill_them":
            await friend.start()
        node.is_cut = False

        async def is_back() -> bool:
            if (
                self.fault == "kill_them"
            ):  # or the pause between our dials would grow with the time that it took
                with suppress(cluster_node.CallFailed):
                    await node.connect(node_id=friend.node_id)
            return await session_of(node, friend) not in (None, before) and await friend.connected(
                node.node_id
            )

        await self.until(is_back, "connected again")

    async def until(self, condition, what: str):
        """Its first true value."""
        found = []

        async def holds() -> bool:
            found[:] = [await condition()]
            return bool(found[0])

        try:
            await wait_until(holds, STEP_S, what, POLL_S)
        except CallFailed as late:
            late.add_note(f"{await seen_by_both(self.node, self.friend)}\nwaits: {await self.node.waits()}")
            raise
        return found[0]

    async def ours(self) -> dict[str, dict]:
        """By funding txid."""
        return {each["funding_txid"]: each for each in await self.node.channels()}

    async def theirs(self) -> list[PeerChannel]:
        try:
            return await self.friend.channels()
        except CallFailed:  # Eclair's call times out if a closed channel's actor stops meanwhile
            return await self.friend.channels()

    async def agree(self) -> None:
        """Both have their channels usable and at rest, and we wait for nothing that could come."""

        async def at_rest() -> bool:
            channels = await self.ours()
            ours = {
                txid
                for txid, each in channels.items()
                if each["usable"] and not each["offered"] + each["received"]
            }
            theirs = {
                each.funding.partition(":")[0]
                for each in await self.theirs()
                if each.usable and not each.offered + each.received
            }
            waits = [each for each in await self.node.waits() if each["id"] not in self.abandoned]
            return ours == theirs == set(self.usable) and not waits

        await self.until(at_rest, "both agree")
        channels = await self.node.channels()
        assert not [each for each in channels if each["failure"] and each["channel_id"] not in self.abandoned]

    def begin_open(self, opener: str) -> None:
        self.node.lost.clear()
        self.begin(self._open(opener))

    async def _open(self, opener: str) -> None:
        """Again if it fails before the fault: a peer may hang up once when it sees another channel close."""
        terms = {"push_msat": PUSH_MSAT, "announce": True}
        for _ in range(OPEN_TRIES):
            try:
                if opener == US:
                    await self.node.open(node_id=self.friend.node_id, funding_sat=CHANNEL_SAT, **terms)
                else:
                    await self.friend.open_channel(self.node.node_id, CHANNEL_SAT, **terms)
            except (CallFailed, cluster_node.CallFailed) as error:
                if self.node.lost.is_set():
                    return
                print(f"an open by {opener} failed before the fault: {error}", flush=True)
                await asyncio.sleep(OPEN_PAUSE_S)
            else:
                return

    async def funding(self) -> str:
        """The txid of the open that was begun, once it is in the mempool and we have stored the channel."""
        (txid,) = await self.chain.mempool()

        async def is_stored() -> bool:
            return (await self.ours()).get(txid, {}).get("state") == "opening"

        await self.until(is_stored, "the channel is stored")
        return txid

    async def spare_channel(self, opener: str) -> str:
        """The funding txid of a usable channel other than the first, opened now if there is none."""
        if spare := [txid for txid, side in list(self.usable.items())[1:] if side == opener]:
            return spare[-1]
        self.begin_open(opener)
        txid = await self.funding()
        await self.chain.mine(self.friend.confirmations, self.node, self.friend)
        self.usable[txid] = opener
        await self.agree()
        await self.end_calls()
        return txid

    async def balance_msat(self) -> int:
        ours = await self.ours()
        return sum(ours[txid]["local_msat"] for txid in self.usable)

    async def begin_close(self, closer: str, txid: str) -> None:
        if closer == US:
            self.begin(self.node.close(channel_id=(await self.ours())[txid]["channel_id"]))
        else:
            (theirs,) = (each for each in await self.theirs() if each.funding.startswith(txid))
            self.begin(self.friend.close(theirs.channel_id))

    async def closed(self, txid: str) -> None:
        """Until a cooperative close of that channel has confirmed, and the others are usable."""
        await self.until(partial(self.chain.rpc.call, "getrawmempool"), "a close in the mempool")
        await self.chain.mine(1, self.node, self.friend)

        async def is_closed() -> bool:
            return (await self.ours())[txid]["state"] == "closed"

        await self.until(is_closed, "closed cooperatively")
        await self.end_calls()
        del self.usable[txid]
        await self.agree()

    def keep_logs(self, directory: Path) -> None:
        logs = [*self.node.directory.glob("*.log"), *self.friend.child.directory.glob("**/*.log")]
        for log in (*logs, self.friend.child.log):
            shutil.copy(log, directory)


@asynccontextmanager
async def started_pair(peer: str, fault: str, *, embedded: bool = False) -> AsyncIterator[Pair]:
    """With one channel, for whose sake our node redials."""
    kind = NEIGHBOURS[peer]
    async with (
        Bitcoin(embedded=embedded or bitcoind_version() < kind.bitcoind) as chain,
        Neighbour(kind, chain, peer, *SETTINGS.get(peer, ())) as friend,
    ):
        await friend.fund()
        print(f"{await friend.version()} on {chain.name}")
        settings = {"bitcoind": await chain.wallet("ours"), "channels": {"max_pending_per_peer": 4}}
        async with LossyNode(chain.rpc, "ours", **settings) as node:
            await chain.mine(1, node, friend)
            first = await open_channel(chain, node, friend, by_us=True)
            pair = Pair(chain, node, friend, fault)
            pair.usable[first["funding_txid"]] = US
            try:
                yield pair
            finally:
                await pair.end_calls()
