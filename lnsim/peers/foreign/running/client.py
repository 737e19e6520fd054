"""The client interface for a Lightning node that is already running, of any implementation."""

import asyncio
from abc import ABC, abstractmethod
from contextlib import suppress
from pathlib import Path
from typing import Any

from msgspec import Struct

from lnsim.peers.foreign.driver import SentPayment, read_invoice
from lnsim.process.api_client import CallFailed
from lnsim.scenario.archives import open_zip, read_member
from lnsim.scenario.model import NodeSpec
from node.errors import Refused
from node.inputs.files import read_secret
from node.inputs.text import printable

QUERY_S = 30.0  # for any call but a payment
IN_FLIGHT_S = 60.0  # beyond a payment's timeout, which ends its retries and not its HTLCs
MAX_CREDENTIAL_BYTES = 1 << 16
MAX_ANSWER_BYTES = 256 << 20
MAX_REASON = 120  # characters


class RunningNodeInfo(Struct, frozen=True):
    node_id: str
    alias: str
    network: str
    version: str
    accepts_keysend: bool = True


class FinalPaymentResult(Struct, frozen=True):
    """The final outcome of a payment; it has settled unless there is a `reason`."""

    payment_hash: str = ""  # empty where the node chose it and does not tell
    fee_msat: int = 0
    parts: int = 1
    reason: str = ""


def failure(reason: str, payment_hash: str = "") -> FinalPaymentResult:
    return FinalPaymentResult(payment_hash, reason=printable(reason)[:MAX_REASON] or "no reason given")


class RunningNodeClient(ABC):
    """Creating one raises Refused, beginning with a field of its spec. Every call raises CallFailed.

    `pay` and `keysend` raise only where the outcome is not known.
    """

    lists_pending = True  # so a payment that `sent` lacks was never sent, or has failed

    @abstractmethod
    async def info(self) -> RunningNodeInfo: ...

    @abstractmethod
    async def channels(self) -> list[tuple[str, int]]:
        """The peer and the capacity in sat of each open channel."""

    @abstractmethod
    async def aliases(self) -> dict[str, str]:
        """The aliases of the nodes in its graph, by node id."""

    @abstractmethod
    async def invoice(self, amount_msat: int, description: str) -> str: ...

    @abstractmethod
    async def pay(self, bolt11: str, timeout_s: float) -> FinalPaymentResult: ...

    @abstractmethod
    async def keysend(self, node_id: str, amount_msat: int, timeout_s: float) -> FinalPaymentResult: ...

    @abstractmethod
    async def sent(self) -> list[SentPayment]:
        """Its own list of payments."""

    @abstractmethod
    async def close(self) -> None: ...


class RunningNode:
    """Implements `lnsim.scenario.stage.PeerNode`, and remembers the outcomes that it passed on."""

    def __init__(self, name: str, node_id: str, client: RunningNodeClient | None = None) -> None:
        """Without a `client` it can only be paid."""
        self.name = name
        self.node_id = node_id
        self.address = ""  # nobody is told to connect to it
        self.client = client
        self.settled: set[str] = set()  # payment hashes
        self.failed: set[str] = set()
        self.unresolved = 0  # payments that were started, and whose outcome never came

    async def call(self, name: str, **arguments: Any) -> Any:
        """Raises CallFailed."""
        client = self.client
        if client is None or name not in ("channels", "invoice", "pay", "keysend"):
            raise CallFailed(f"{self.name}: {name}: is not available on a node that lnsim did not start")
        if name == "channels":
            return [{"node_id": peer, "capacity_sat": sat} for peer, sat in await client.channels()]
        if name == "invoice":
            made = {"bolt11": await client.invoice(arguments["amount_msat"], arguments["description"])}
            with suppress(CallFailed):  # its payer may be able to read it
                made["payment_hash"] = read_invoice(made["bolt11"]).payment_hash.hex()
            return made
        self.unresolved += 1
        try:
            async with asyncio.timeout(arguments["timeout_s"] + IN_FLIGHT_S):
                result = await (client.pay(**arguments) if name == "pay" else client.keysend(**arguments))
        except TimeoutError:
            raise CallFailed(f"no outcome {IN_FLIGHT_S:g} s after its timeout") from None
        self.unresolved -= 1
        (self.failed if result.reason else self.settled).add(result.payment_hash)
        return {
            "status": "failed" if result.reason else "settled",
            "payment_hash": result.payment_hash,
            "fee_msat": result.fee_msat,
            "parts": result.parts,
            "reason": result.reason,
        }


def read_credential(spec: NodeSpec, field: str) -> bytes:
    """The file that this field names, which may be inside a zip file: export.zip/volumes/tls.cert. Raises Refused."""
    path = Path(getattr(spec, field))
    archive = next((parent for parent in path.parents if parent.is_file()), None)
    try:
        if archive is None:
            with path.open("rb") as file:
                data = file.read(MAX_CREDENTIAL_BYTES + 1)
        else:
            with open_zip(archive) as zipped:
                data = read_member(zipped, path.relative_to(archive).as_posix(), MAX_CREDENTIAL_BYTES)
    except (OSError, ValueError, Refused) as error:
        why = getattr(error, "strerror", None) or str(error)
        raise Refused(f"{field}: {printable(str(path))}: {why}; name the node's file") from error
    if not 0 < len(data) <= MAX_CREDENTIAL_BYTES:
        raise Refused(
            f"{field}: {printable(str(path))}: is empty, or too large for a credential; name the node's file"
        )
    return data


def password_of(spec: NodeSpec) -> str:
    """Raises Refused."""
    try:
        return read_secret(Path(spec.password_file)) if spec.password_file else spec.password
    except Refused as error:
        raise Refused(f"password_file: {error}") from error
