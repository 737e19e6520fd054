"""The interface for starting and driving a node of another implementation. Each has its own driver."""

import os
import shutil
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, ClassVar, Protocol, runtime_checkable

import aiohttp
from msgspec import Struct

from lnsim.chain.model import COIN
from lnsim.process.api_client import CallFailed, ChainRpcClient
from lnsim.process.ports import LOOPBACK, ReservedPort
from lnsim.process.process import ChildProcess
from node.errors import MalformedMessage, Refused
from node.payment import invoice as bolt11s

COINS = 10  # of a wallet, so that several channels can be funded from confirmed ones
PAYMENT_S = 60
ROUTE_S = 30.0
CALL_S = 90.0
MAX_POLL_S = 2.0  # for the outcome of a payment, of which dozens may be held
SAT = 1_000
ANCHORS_SAT = 660  # both; the opener pays them
# The fee limit of a payment. These nodes default to a percentage, which is too little for small amounts.
MAX_FEE_MSAT = 1_000_000

Json = dict[str, Any]


class BitcoindAccess(Struct, frozen=True, kw_only=True):
    """The addresses and credentials of the run's bitcoind, real or embedded."""

    host: str = LOOPBACK
    port: int
    user: str
    password: str
    zmq_blocks: str
    zmq_transactions: str
    cli: str  # a program that takes bitcoin-cli's arguments

    def wallet(self, name: str | None) -> ChainRpcClient:
        return ChainRpcClient(f"http://{self.host}:{self.port}", self.user, self.password, name)


class PeerChannel(Struct, frozen=True, kw_only=True):
    """One channel as its owner sees it."""

    channel_id: str  # as this implementation's own calls take it
    node_id: str  # of the other end
    short_channel_id: int | None
    capacity_sat: int
    local_msat: int
    remote_msat: int
    usable: bool
    is_open: bool = True  # neither on its way nor closing
    state: str  # the implementation's own word for it
    channel_type: str  # "anchors" or "static_remotekey"
    announced: bool
    funding: str  # txid:index, txid as RPC shows it
    offered: int = 0  # HTLCs that are pending,
    received: int = 0
    pending_msat: int = 0  # and what is in them
    fees_kept_msat: int = 0  # that its owner does not spend, where that is much more than others keep
    reserve_sat: int | None = None  # that its owner must keep; None, as below, where it does not tell
    spendable_msat: int | None = None  # the largest HTLC that it can send now, if it tells that exactly


def parse_scid(text: str | None) -> int | None:
    """Parse a short channel id of the form BLOCKxTXxOUTPUT."""
    block, tx, output = map(int, (text or "0x0x0").split("x"))
    return (block << 40 | tx << 16 | output) or None


def read_invoice(bolt11: str) -> bolt11s.Bolt11Invoice:
    """Raises CallFailed."""
    try:
        return bolt11s.decode(bolt11)
    except MalformedMessage as error:
        raise CallFailed(f"an invoice that we can't read: {error}") from error


class GraphEdge(Struct, frozen=True):
    """A public channel, and which of its ends (the smaller node id first) have sent a channel_update."""

    node_ids: tuple[str, str]
    updates: tuple[bool, bool]


class SettledPayment(Struct, frozen=True):
    payment_hash: str
    preimage: str
    fee_msat: int | None  # None where the implementation does not tell
    parts: int = 1


class SentPayment(Struct, frozen=True):
    """A payment as its payer lists it."""

    payment_hash: str
    destination: str  # "" where it does not tell
    amount_msat: int
    status: str  # settled, failed or pending
    fee_msat: int = 0


class PaymentFailed(Exception):  # noqa: N818 - how a payment ended
    """Why it failed, and each failed attempt: LDK's have the onion's failure code and the node it came from."""

    def __init__(
        self, reason: str, attempts: Sequence[Mapping[str, Any]], *, is_remote: bool = False
    ) -> None:
        """`is_remote`: another node is known to have failed an HTLC."""
        super().__init__(f"{reason}: {attempts}")
        self.reason, self.attempts, self.is_remote = reason, attempts, is_remote

    @property
    def codes(self) -> list[int]:
        """The failure codes of BOLT 4 that came back, in order."""
        return [a["failure"]["code"] for a in self.attempts if a.get("failure")]


Reserve = Callable[[str], ReservedPort]  # by the port's purpose: p2p, api or rpc


def any_port(_purpose: str) -> ReservedPort:
    return ReservedPort(LOOPBACK)


class NodeDriver(ABC):
    """`command` starts the node. Once `is_ready`, all other methods work. Every call raises CallFailed."""

    program: ClassVar[str]  # that is looked for in PATH
    kinds: ClassVar[Sequence[str]] = ("anchors", "static_remotekey")  # channel types that it opens
    bitcoind: ClassVar[int] = 0  # the oldest version that it works with
    confirmations: ClassVar[int] = 6  # after which it takes a channel as open
    start_s: ClassVar[float] = 90.0  # most that it takes to be ready
    within_msat: ClassVar[int] = 0  # how exactly it tells its balances
    chooses_channel: ClassVar[bool] = False  # in `pay_over`
    counts_unlocked_splice: ClassVar[bool] = False  # in its balance, from the first confirmation on

    def __init__(
        self, path: str, name: str, directory: Path, bitcoind: BitcoindAccess, reserve: Reserve = any_port
    ) -> None:
        """`path`: its program. `directory`: its data directory."""
        self.path = path
        self.name = name
        self.directory = directory
        self.bitcoin = bitcoind
        self.node_id = ""  # once it is ready
        self.host = LOOPBACK
        # how long to retry while it finds no route, since gossip takes a while
        self.route_s = ROUTE_S
        self.settings: Sequence[str] = ()  # NAME=VALUE in its own terms; they override the driver's
        self.is_verbose = True  # else it logs only warnings
        self._http: aiohttp.ClientSession | None = None
        self._listens = reserve("p2p")
        self._commanded = reserve("api")

    @property
    def port(self) -> int:
        """The port at which it listens for peers."""
        return self._listens.number

    @classmethod
    def lacks(cls) -> str:
        """Any missing prerequisite besides the program, with the remedy; empty if there is none."""
        return ""

    async def leave(self) -> None:
        """Close our client, once the node's process is gone."""
        if self._http is not None:
            await self._http.close()
        self._listens.close()
        self._commanded.close()

    def _session(self) -> aiohttp.ClientSession:
        """The HTTP session of drivers that use HTTP."""
        if self._http is None:
            self._http = aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(CALL_S))
        return self._http

    @property
    def environment(self) -> Mapping[str, str]:
        """Additional environment variables for its process."""
        return {}

    def adapt(self, child: ChildProcess) -> None:
        """Adjust its process before that starts."""
        child.environment = self.environment

    @abstractmethod
    async def command(self) -> Sequence[str]:
        """The command line that starts it, or starts it again on what it has stored."""

    async def is_ready(self) -> bool:
        """Whether it answers and knows the chain; from then on `node_id` is set."""
        try:
            return await self._is_synced()
        except CallFailed:
            return False

    @abstractmethod
    async def _is_synced(self) -> bool:
        """As `is_ready`; raises CallFailed while it does not answer."""

    @abstractmethod
    async def version(self) -> str: ...

    @abstractmethod
    async def height(self) -> int:
        """The height of the last block that it has processed."""

    @abstractmethod
    async def new_address(self) -> str: ...

    @abstractmethod
    async def wallet_sat(self) -> int:
        """Its on-chain balance, confirmed or not."""

    @abstractmethod
    async def connect(self, node_id: str, host: str, port: int) -> None: ...

    @abstractmethod
    async def disconnect(self, node_id: str) -> None: ...

    @abstractmethod
    async def connected(self, node_id: str) -> bool: ...

    @abstractmethod
    async def open_channel(
        self, node_id: str, sat: int, push_msat: int = 0, *, kind: str = "anchors", announce: bool = True
    ) -> str:
        """Open a channel with a connected node; its id once the funding transaction is on its way."""

    @abstractmethod
    async def channels(self) -> list[PeerChannel]: ...

    @abstractmethod
    async def close(self, channel_id: str, *, force: bool = False) -> None:
        """Begin a cooperative close or a force close."""

    @abstractmethod
    async def invoice(self, amount_msat: int | None, description: str = "") -> str: ...

    @abstractmethod
    async def pay(self, bolt11: str) -> SettledPayment:
        """Pay and wait for the end of it; raises PaymentFailed."""

    async def pay_over(self, channel: PeerChannel, bolt11: str) -> SettledPayment:
        """Pay the peer of this channel; as one HTLC over it if the driver `chooses_channel`. Raises PaymentFailed."""
        return await self.pay(bolt11)

    @abstractmethod
    async def keysend(self, node_id: str, amount_msat: int) -> SettledPayment:
        """Pay by keysend and wait for the result; raises PaymentFailed."""

    @abstractmethod
    async def sent(self) -> list[SentPayment]:
        """Its outgoing payments, for a caller that was cut off before the result."""

    @abstractmethod
    async def edges(self) -> list[GraphEdge]:
        """The public channels that it would use."""


@runtime_checkable
class HoldInvoiceDriver(Protocol):
    """A driver whose node supports hold invoices."""

    async def hold_invoice(self, amount_msat: int, description: str, payment_hash: str) -> str:
        """Create an invoice whose preimage the node does not know."""
        ...

    async def settle(self, preimage: str) -> None:
        """Settle a hold invoice.

        Raises CallFailed with the code `invoice_not_held` if no HTLC has arrived.
        """
        ...

    async def cancel(self, payment_hash: str) -> None: ...


@runtime_checkable
class PolicyDriver(Protocol):
    """A driver whose node can change its routing policy."""

    async def set_fees(self, base_msat: int, ppm: int) -> None:
        """Set the fees of all its channels."""
        ...

    async def graph_ppms(self) -> set[int]:
        """The proportional fees of all channel_updates in its graph."""
        ...


@runtime_checkable
class SplicingDriver(Protocol):
    """A driver whose node can begin a splice."""

    async def splice(self, channel_id: str, amount_sat: int) -> None:
        """Move funds from its wallet into the channel, or back if the amount is negative."""
        ...


@runtime_checkable
class PsbtSplicingDriver(Protocol):
    """A driver whose node lets its user sign a splice."""

    async def splice_by_psbt(self, channel_id: str, amount_sat: int, signing_s: float) -> None:
        """Splice in, and take this long to sign once the commitments are exchanged."""
        ...


# For nodes without their own wallet: they use a bitcoind wallet of their name.

BALANCES = ("trusted", "untrusted_pending", "immature")  # of getbalances: together, all that is not spent


class BitcoindWalletDriver(NodeDriver):
    """A driver whose node keeps its on-chain funds in a wallet of bitcoind."""

    @property
    def wallet_url(self) -> str:
        return f"http://{self.bitcoin.host}:{self.bitcoin.port}/wallet/{self.name}"

    async def open_wallet(self) -> None:
        """Create the wallet, before the node starts for the first time."""
        await self.bitcoin.wallet(None).call("createwallet", self.name)

    async def new_address(self) -> str:
        return str(await self.bitcoin.wallet(self.name).call("getnewaddress", "", "bech32"))

    async def wallet_sat(self) -> int:
        mine = (await self.bitcoin.wallet(self.name).call("getbalances"))["mine"]
        return sum(round(mine[kind] * COIN) for kind in BALANCES)


# External programs are found by these environment variables, or else in PATH.

VARIABLES = {
    "bitcoind": "BITCOIND",
    "lnd": "LND",
    "lightningd": "LIGHTNINGD",
    "eclair-node.sh": "ECLAIR",
    "eclair-front.sh": "ECLAIR_FRONT",
    "ldk-node-peer": "LDK_NODE",
    "electrum": "ELECTRUM",
    "node": "NODE",  # Node.js, which runs LDK
}


class ProgramMissing(Refused):
    """Another implementation's program is not installed."""


def find(program: str) -> str | None:
    """Its path, or None where this machine lacks it."""
    named = os.environ.get(VARIABLES[program])
    return named if named and Path(named).exists() else shutil.which(named or program)


def require(program: str, asked_by: str) -> str:
    """Its path. Raises Refused with the remedy where this machine lacks it."""
    path = find(program)
    if path is None:
        variable = VARIABLES[program]
        named = f"{variable}={os.environ[variable]} is no program" if os.environ.get(variable) else ""
        raise ProgramMissing(
            f"{asked_by}: {named or f'there is no {program} in PATH'}; install it, or say where it is: {variable}=/path/to/{program}"
        )
    return path
