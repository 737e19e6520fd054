"""Channels that another wallet funds (PSBT funding), from the peers' accept_channel to the signed transaction.

No channel is stored before the peers' signatures, as with any open: a restart ends it, and nothing was broadcast. Its
addresses are stored, so that the node never pays them.
"""

import asyncio
from collections.abc import Awaitable, Sequence

from msgspec import msgpack

from node.backend.channels.batch import FundingBatch, FundingRequests
from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import META
from node.bitcoin.psbt import is_segwit, signs_all
from node.bitcoin.transaction import TxOut, parse, txid_of
from node.channel import events as ev
from node.channel.model import OPENING, ChannelLifecycle
from node.errors import DoesNotExist, ErrorCode, Invalid, Refused
from node.runtime.runtime import Runtime
from node.schema.opening import OpenResult

MAX_WAITING = 16
MAX_ENDED = 64  # ended opens kept, so that a late caller learns the reason
MAX_SCRIPTS = 1_000  # of the latest opens; all are stored in one row
SCRIPTS_KEY = "psbt_scripts"
ID_SIZE = 4
NEVER_BROADCAST = "never broadcast a transaction that pays its addresses: nobody could spend those outputs"


class PsbtFundingFlow:
    """One PSBT open: a transaction from another wallet that funds one or more channels."""

    def __init__(
        self,
        runtime: Runtime,
        channels: ChannelRegistry,
        count: int,
        wallet_timeout_s: int,
        peer_timeout_s: float,
        *,
        publishes: bool = True,
    ) -> None:
        self.publishes = publishes
        self._runtime = runtime
        self._channels = channels
        self._wallet_timeout_s = wallet_timeout_s
        self._peer_timeout_s = peer_timeout_s
        self._until_s = runtime.monotonic() + peer_timeout_s
        self._accepted = asyncio.Event()  # by every peer, or it has ended
        self._ended = asyncio.Event()
        self._accepted_height = 0  # no earlier block can pay its addresses
        self._outcome: OpenResult | Refused | None = None
        self.id = runtime.entropy(ID_SIZE).hex()
        self.batch = FundingBatch(channels, count, self._accept, is_timed=False)
        self.wants: FundingRequests = []
        self.tx = b""

    @property
    def is_over(self) -> bool:
        return self._ended.is_set()

    @property
    def awaits_wallet(self) -> bool:
        return bool(self.wants) and all(
            record.channel.phase is ChannelLifecycle.FUNDING_TX for record, _ in self.wants
        )

    @property
    def left_s(self) -> float:
        """Negative once the deadline has passed."""
        return self._until_s - self._runtime.monotonic()

    @property
    def outputs(self) -> list[TxOut]:
        return [TxOut(effect.amount_sat, effect.script) for _, effect in self.wants]

    async def run(self, opening: Awaitable[OpenResult]) -> None:
        """Await `opening`, which opens the channels of `batch`, and keep its outcome.

        Outlives the API call.
        """
        try:
            self._outcome = await opening
        except Refused as error:
            self._outcome = error
        finally:
            self._ended.set()
            self._accepted.set()

    async def accepted(self) -> None:
        """Wait until all peers have accepted and `outputs` are known. Raises Refused."""
        await self._accepted.wait()
        if self.is_over:
            await self.outcome()

    async def outcome(self) -> OpenResult:
        """Wait for the result of the open. Raises Refused."""
        await self._ended.wait()
        found = self._outcome
        assert found is not None
        if isinstance(found, Refused):
            raise Refused(f"{found}; {NEVER_BROADCAST}" if self.wants else found, error_code=found.error_code)
        return found

    def _accept(self, wants: FundingRequests) -> None:
        self.wants, self._until_s = wants, self._runtime.monotonic() + self._wallet_timeout_s
        self._accepted_height = min(record.channel.height for record, _ in wants)
        self._accepted.set()

    def indexes(self, tx: bytes) -> list[int]:
        """The output index of each channel. Raises Invalid, and the wallet may try again."""
        parsed = parse(tx)
        for index, spend in enumerate(parsed.inputs):
            if not is_segwit(spend):
                raise Invalid(
                    f"psbt: input {index} is unsigned or not segwit, so the txid could change and strand the "
                    "channel's funds; sign a transaction that spends only segwit UTXOs"
                )
        found = []
        for record, effect in self.wants:
            paid = [(n, each.sat) for n, each in enumerate(parsed.outputs) if each.script == effect.script]
            if [sat for _, sat in paid] != [effect.amount_sat]:
                amounts = " and ".join(f"{sat} sat" for _, sat in paid[:2]) or "nothing"
                raise Invalid(
                    f"psbt: pays {amounts} to the channel with {record.node_id.hex()}; it must pay its address "
                    f"exactly {effect.amount_sat} sat, in one output, with the fee on top"
                )
            found.append(paid[0][0])
        return found

    def fund(self, tx: bytes) -> None:
        """Ask the peers to sign; the channels store and publish it once all have. Raises Refused."""
        if self.tx and txid_of(self.tx) != txid_of(tx):
            raise Refused(f"psbt: this open has the transaction {txid_of(self.tx)[::-1].hex()} already")
        if not self.awaits_wallet:
            return
        indexes = self.indexes(tx)
        self.tx, self._until_s = tx, self._runtime.monotonic() + self._peer_timeout_s
        for (record, _), index in zip(self.wants, indexes, strict=True):
            built = ev.FundingTxBuilt(tx, index, self._accepted_height, is_withheld=not self.publishes)
            self._channels.apply(record, built)

    def on_tick(self) -> None:
        if not self.is_over and self.left_s <= 0:
            late = "no signed PSBT came" if self.awaits_wallet else "the peer did not answer"
            self.batch.abandon(f"{late} in time")


class PsbtFundingFlows:
    def __init__(
        self, runtime: Runtime, journal: Journal, channels: ChannelRegistry, peer_timeout_s: float
    ) -> None:
        self._runtime = runtime
        self._journal = journal
        self._channels = channels
        self._peer_timeout_s = peer_timeout_s
        self._known: dict[str, PsbtFundingFlow] = {}
        self._opens: dict[bytes, str] = {}  # the open of each script

    def load(self, store: Store) -> None:
        if (data := store.meta(SCRIPTS_KEY)) is not None:
            self._opens = msgpack.decode(data, type=dict[bytes, str])

    async def remember(self, funding: PsbtFundingFlow) -> None:
        """Store its output scripts, before their addresses are shown to anybody."""
        opens = self._opens | {each.script: funding.id for each in funding.outputs}
        self._opens = dict(list(opens.items())[-MAX_SCRIPTS:])
        self._journal.write(META.put, SCRIPTS_KEY, msgpack.encode(self._opens))
        await self._journal.stored()

    @property
    def waiting(self) -> list[PsbtFundingFlow]:
        return [each for each in self._known.values() if not each.is_over]

    def begin(self, count: int, timeout_s: int, *, publishes: bool = True) -> PsbtFundingFlow:
        """Start an open of `count` channels, whose wallet has `timeout_s` to sign. Raises Refused."""
        if len(self.waiting) >= MAX_WAITING:
            raise Refused(
                f"{MAX_WAITING} opens wait for a PSBT already; finish or cancel one",
                error_code=ErrorCode.LIMIT_REACHED,
            )
        for name in [name for name, each in self._known.items() if each.is_over][:-MAX_ENDED]:
            del self._known[name]
        funding = PsbtFundingFlow(
            self._runtime, self._channels, count, timeout_s, self._peer_timeout_s, publishes=publishes
        )
        self._known[funding.id] = funding
        return funding

    def __contains__(self, open_id: str) -> bool:
        return open_id in self._known

    def check_safe(self, funding: PsbtFundingFlow, tx: bytes) -> None:
        """Raises Invalid where broadcasting it could leave funds in an output for which no peer has signed."""
        parsed = parse(tx)
        for index, spend in enumerate(parsed.inputs):
            if not signs_all(spend):
                raise Invalid(
                    f"psbt: input {index} is not signed with SIGHASH_ALL, so the txid could change and strand the "
                    "channel's funds; sign it again with the wallet's default sighash"
                )
        for index, output in enumerate(parsed.outputs if funding.publishes else ()):
            other = self._opens.get(output.script, funding.id)
            if other != funding.id and not self._is_signed((txid_of(tx), index)):
                raise Invalid(
                    f"psbt: also pays the open {other}, whose peer would not have signed; leave that output "
                    "out, open all the channels with one `openpsbt`, or first finish the others without publishing"
                )

    def signed_channels(self, open_id: str, tx: bytes) -> list[ChannelRecord]:
        """The channels of this open that `tx` funds; none unless all their peers have signed. It may pay other opens."""
        name, outputs = txid_of(tx), parse(tx).outputs
        scripts = [script for script, owner in self._opens.items() if owner == open_id]
        points = [(name, n) for script in scripts for n, paid in enumerate(outputs) if paid.script == script]
        if not all(map(self._is_signed, points)):
            return []
        return list(filter(None, map(self._channels.at, points)))

    def _is_signed(self, outpoint: tuple[bytes, int]) -> bool:
        """Whether we have the peer's signature for this output. A peer's own open may name any output."""
        record = self._channels.at(outpoint)
        return record is not None and record.channel.is_opener and record.channel.phase not in OPENING

    def check_not_paid(self, outputs: Sequence[TxOut], txid: bytes | None = None) -> None:
        """Raise Refused if these outputs pay a PSBT open that the peer has not signed for.

        Called before a withdrawal, or before the transaction `txid` is broadcast.
        """
        for index, output in enumerate(outputs):
            if output.script in self._opens and not (txid and self._is_signed((txid, index))):
                raise Refused(
                    f"the transaction pays the open {self._opens[output.script]}, whose peer has not signed for "
                    "it, so the funds would be lost; only `fundpsbt` may broadcast it"
                )

    def named(self, open_id: str) -> PsbtFundingFlow:
        """The open with this id. Raises DoesNotExist."""
        if open_id not in self._known:
            raise DoesNotExist(
                f"open_id: no open is called {open_id!r:.40}; `psbtopens` lists those that wait. If a restart has "
                f"ended it, {NEVER_BROADCAST}"
            )
        return self._known[open_id]

    def on_tick(self) -> None:
        for each in self._known.values():
            each.on_tick()
