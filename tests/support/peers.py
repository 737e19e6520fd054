"""Real Lightning nodes of other implementations behind one small API; amounts in millisatoshi, ids in hex."""

from abc import ABC, abstractmethod
from urllib.parse import urlsplit

from chain_rpc import JsonRpc
from processes import Child
from waiting import until

from lnsim.peers.foreign.driver import BitcoindAccess, PaymentFailed, PeerChannel, SettledPayment

__all__ = ["CHANNEL_S", "PAYMENT_S", "START_S", "PaymentFailed", "Peer", "PeerChannel", "SettledPayment"]

START_S = 30
CHANNEL_S = 30
PAYMENT_S = 60


class Peer(ABC):
    """A running node of another implementation. Use it as `async with LdkPeer(chain) as peer`."""

    node_id: str
    port: int
    host = "127.0.0.1"

    def __init__(self, chain: JsonRpc, name: str) -> None:
        self.chain, self.name = chain, name
        self.child = Child(name)

    async def __aenter__(self):
        try:
            await self.start()
        except BaseException:
            await self.stop()
            raise
        return self

    async def __aexit__(self, *_exc: object) -> None:
        await self.stop()

    @property
    def chain_at(self) -> BitcoindAccess:
        """As the simulator's drivers are told of it."""
        at = urlsplit(self.chain.url)
        return BitcoindAccess(
            host=at.hostname,
            port=at.port,
            user=self.chain.user,
            password=self.chain.password,
            zmq_blocks="",
            zmq_transactions="",
            cli="",
        )

    @property
    def address(self) -> str:
        return f"{self.node_id}@{self.host}:{self.port}"

    async def wait_channel_ready(self, node_id: str, timeout_s: float = CHANNEL_S) -> PeerChannel:
        """The first usable channel with that node."""
        what = f"{self.name}: usable channel with {node_id}"
        try:
            return await until(lambda: self._usable(node_id), timeout_s, what)
        except TimeoutError as late:
            late.add_note(f"its channels: {await self.channels()}")
            raise

    async def _usable(self, node_id: str) -> PeerChannel | None:
        self.child.check()
        return next((c for c in await self.channels() if c.node_id == node_id and c.usable), None)

    async def wait_no_channel(self, node_id: str, timeout_s: float = CHANNEL_S) -> None:
        """Until no open channel with that node is left."""

        async def gone() -> bool:
            return all(c.node_id != node_id for c in await self.channels())

        await until(gone, timeout_s, f"{self.name}: no channel with {node_id}")

    @abstractmethod
    async def start(self) -> None: ...

    @abstractmethod
    async def stop(self) -> None: ...

    @abstractmethod
    async def synced(self, height: int) -> None:
        """Until the peer has seen the block of that height."""

    @abstractmethod
    async def connect(self, node_id: str, host: str, port: int) -> None: ...

    @abstractmethod
    async def open_channel(self, node_id: str, sat: int, push_msat: int = 0) -> str:
        """Open a channel with a connected node; its id once the funding transaction is on its way."""

    @abstractmethod
    async def channels(self) -> list[PeerChannel]: ...

    @abstractmethod
    async def invoice(self, amount_msat: int | None, description: str = "") -> str: ...

    @abstractmethod
    async def pay(self, bolt11: str) -> SettledPayment:
        """Pay and wait for the end of it; raises PaymentFailed."""

    @abstractmethod
    async def close(self, channel_id: str, *, force: bool = False) -> None:
        """Begin to close: together, or with the latest commitment transaction."""
