"""Creates invoices and receives payments: BOLT 11, hold and blinded invoices, and keysend."""

from collections.abc import Callable, Collection, Mapping, Sequence
from itertools import islice
from typing import Protocol, assert_never

import msgspec

from node.backend.books.books import Accounting
from node.backend.channels.channels import ChannelRecord
from node.backend.payments.blinded_invoices import BlindedInvoiceIssuer
from node.backend.payments.invoice_expiry import InvoiceExpiry
from node.backend.payments.invoice_rows import InvoiceTable
from node.backend.relay.htlcs import HtlcSwitch
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import INVOICE_OF_HASH, OPEN_INVOICES, InvoiceRow, secret_tag
from node.channel.deadlines import MIN_FINAL_BLOCKS
from node.channel.model import ENDED, Channel
from node.channel.onchain.received import outcomes
from node.crypto.hashes import sha256
from node.errors import AlreadyDone, DoesNotExist, ErrorCode, Invalid, Refused
from node.payment import invoice as bolt11
from node.payment import invoice_htlcs, receive, relay
from node.payment.blinded_invoice import BlindedInvoiceFields, StatelessInvoice, verify_path_id
from node.payment.builders import FINAL_BLOCKS
from node.payment.custom_records import CustomRecords
from node.payment.htlc import FailHtlc, HtlcKey, SettleHtlc, fail_htlc
from node.payment.htlc_events import HtlcEvent, why_not_received
from node.payment.invoice_fields import Bolt11RouteHintHop, InvoiceFallback
from node.payment.invoice_htlcs import InvoiceHtlcRecord
from node.runtime import logs
from node.runtime.runtime import Runtime
from node.wire.bolt4 import IncorrectOrUnknownPaymentDetails, MppTimeout, TemporaryNodeFailure
from node.wire.features import Feature, Features
from node.wire.ids import NodeId

HELD_FINAL_BLOCKS = MIN_FINAL_BLOCKS + 144  # so that a hold invoice can be held for a day
MAX_LOOKUPS = 100  # keysends checked in one turn of the store's thread, which commits too
HELD_UNTIL_S = 1 << 62  # as an expiry: a held set outlives its invoice's
MAX_OPEN_INVOICES = 1_000_000  # kept in memory while they can be paid
KEPT_FORWARD = "a forward that was settled here"
OPEN_STATES = (receive.IncomingPhase.OPEN.value, receive.IncomingPhase.HELD.value)
MAX_DESCRIPTION_BYTES = 16_384  # beside a description hash; in the invoice itself, far less fits
MAX_EXPIRY_S = 10 * 365 * 86_400
INVOICE_FEATURES = Features.of(  # bolt11.fields.features
    compulsory=(Feature.VAR_ONION_OPTIN, Feature.PAYMENT_SECRET), optional=(Feature.BASIC_MPP,)
)

log = logs.get("receive")


class InvoiceRecord(msgspec.Struct, frozen=True, omit_defaults=True):
    """The stored record of an invoice or a received keysend."""

    payment_hash: bytes
    state: receive.IncomingPayment
    created_s: float
    bolt11: str = ""
    description: str = ""
    received_msat: int = 0
    received_s: float = 0.0
    keysend: bool = False
    made: int = 0  # history numbers of its creation and its payment
    paid: int = 0
    custom_records: CustomRecords = ()  # of a keysend
    is_in_doubt: bool = False  # held only in stale channels: it may have been settled or cancelled since
    htlcs: tuple[InvoiceHtlcRecord, ...] = ()
    origin: bytes = b""  # of a blinded invoice: what it was issued for
    # a keysend with the hash of a blinded offer's invoice, which has a row of its own
    is_beside_invoice: bool = False
    is_expired: bool = False  # unpaid, and marked so within seconds of its expiry

    @property
    def key(self) -> bytes:
        """The key of its row."""
        return _beside(self.payment_hash) if self.is_beside_invoice else self.payment_hash

    @property
    def is_paid(self) -> bool:
        return self.state.status == "settled"

    def has_expired(self, now_s: float) -> bool:
        """Whether it is unpaid after its expiry, also if it is not marked yet."""
        promise = self.state.promise
        is_open = self.state.status == receive.IncomingPhase.OPEN.value
        return promise is not None and is_open and (self.is_expired or promise.expires_at_s < now_s)

    @property
    def is_unstored(self) -> bool:
        """Whether it is an unpaid blinded invoice, which any of its HTLCs can recreate."""
        return not self.bolt11 and not self.made


class Sale(msgspec.Struct, frozen=True):
    """An invoice's hash and preimage, and whether it is a hold invoice. Without a hash, both are random."""

    payment_hash: bytes | None = None
    preimage: bytes | None = None
    hold: bool = False

    @classmethod
    def of(cls, preimage: bytes, *, hold: bool) -> "Sale":
        return cls(sha256(preimage), preimage, hold)


class RouteHintSource(Protocol):
    """Provides the route hints for our unannounced channels."""

    def route_hints(self, amount_msat: int | None = None) -> tuple[tuple[Bolt11RouteHintHop, ...], ...]: ...


class Bolt12Handler(Protocol):
    """Owns the offers and refunds for which blinded invoices are made. `data` is an invoice's origin."""

    def describe(self, data: bytes) -> str | None:
        """The invoice's description, or None to refuse its payment."""
        ...

    def hides_us(self, data: bytes) -> bool:
        """Whether the payer must not learn who we are."""
        ...

    def paid(self, row: InvoiceRecord) -> None:
        """Called in the transaction that stores the invoice as paid."""
        ...


class PaymentReceiver:
    """Implements `htlcs.IncomingPaymentHandler`."""

    _bolt12: Bolt12Handler

    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        books: Accounting,
        htlcs: HtlcSwitch,
        hints: RouteHintSource,
        node_secret: bytes,
        node_id: NodeId,
        network: str,
        blinded: BlindedInvoiceIssuer,
        keep_expired_s: Callable[[], int],
    ) -> None:
        self._runtime = runtime
        self._journal = journal
        self._books = books
        self._htlcs = htlcs
        self._hints = hints
        self._node_secret = node_secret
        self._network = network
        self._node_id = node_id
        self._blinded = blinded
        self._keep_expired_s = keep_expired_s
        self._rows: InvoiceTable
        self._expiry: InvoiceExpiry
        self._open: dict[bytes, InvoiceRecord] = {}  # those that may still be paid
        self._waiting: dict[bytes, None] = {}  # hashes of incomplete MPP sets and of held payments
        # parts of settled payments that await an on-chain claim, and their hashes
        self._on_chain: dict[HtlcKey, bytes] = {}
        # keysends and blinded payments whose hash is being looked up; the channels' HTLC limits bound them
        self._unchecked: dict[HtlcKey, tuple[relay.IncomingHtlc, relay.FinalHopDecision]] = {}
        self._unsettled: list[SettleHtlc] = []  # from `load_unsettled` until `resume`

    @property
    def open_invoices(self) -> Mapping[bytes, InvoiceRecord]:
        """The invoices in memory, by payment hash."""
        return self._open

    @property
    def unchecked(self) -> Collection[HtlcKey]:
        """HTLCs whose payment hash is being looked up."""
        return self._unchecked.keys()

    def set_handlers(self, bolt12: Bolt12Handler) -> None:
        self._bolt12 = bolt12

    def load(self, store: Store) -> None:
        """Load the open and held invoices."""
        self._rows = InvoiceTable(self._runtime, self._journal, store)
        self._expiry = InvoiceExpiry(
            self._runtime, self._journal, store, self._rows, self._expire, self._keep_expired_s
        )
        now_s = int(self._runtime.now())
        for stored in OPEN_INVOICES.read(store, now_s):
            row = msgspec.msgpack.decode(stored.data, type=InvoiceRecord)
            self._keep(row)

    def load_unsettled(self, store: Store) -> None:
        """Find the HTLCs that a stored payment counts as paid, and that their channel has not fulfilled.

        Both are stored in one transaction, but an internal error between the two does not stop its commit.
        """
        for key, htlc in self._htlcs.undecided_htlcs():
            for row_key in (htlc.payment_hash, _beside(htlc.payment_hash)):
                for stored in INVOICE_OF_HASH.read(store, row_key):
                    row = msgspec.msgpack.decode(stored.data, type=InvoiceRecord)
                    if row.state.preimage is not None and any(part.key == key for part in row.state.parts):
                        is_short = row.keysend and any(
                            htlc.cltv_expiry < part.accepted_height + MIN_FINAL_BLOCKS for part in row.htlcs
                        )
                        self._unsettled.append(SettleHtlc(key, row.state.preimage, is_short))

    def resume(self) -> None:
        """Fulfill them. Processed anew, they would fail as a second payment of their hash."""
        while self._unsettled:
            self._htlcs.replay_settlement(self._unsettled.pop())

    # invoices

    async def invoice(
        self,
        amount_msat: int | None,
        about: str | bytes,
        expiry_s: int,
        sale: Sale,
        final_blocks: int | None = None,
        *,
        description: str = "",
        route_hints: tuple[tuple[Bolt11RouteHintHop, ...], ...] = (),
        fallbacks: tuple[InvoiceFallback, ...] = (),
    ) -> InvoiceRecord:
        """Create an invoice, durably. Raises Refused for values that an invoice cannot hold.

        `about` is its description or description hash. With a hash, `description` is stored for our own use.
        `final_blocks` is its min_final_cltv_expiry_delta. Without `route_hints`, it gets those that payers
        need to reach us.
        """
        if not 0 < expiry_s <= MAX_EXPIRY_S:
            raise Invalid(f"expiry_s: {expiry_s} is out of range; use 1 to {MAX_EXPIRY_S}")
        if len(description.encode()) > MAX_DESCRIPTION_BYTES:
            raise Invalid(f"description: is longer than {MAX_DESCRIPTION_BYTES} bytes; shorten it")
        if final_blocks is None:
            final_blocks = HELD_FINAL_BLOCKS if sale.hold else MIN_FINAL_BLOCKS
        if final_blocks not in FINAL_BLOCKS:
            raise Invalid(
                f"min_final_cltv_expiry_delta: {final_blocks} is out of range; "
                f"use {FINAL_BLOCKS[0]} to {FINAL_BLOCKS[-1]} blocks"
            )
        if len(self._open) >= MAX_OPEN_INVOICES:
            self._forget_expired()
        if len(self._open) >= MAX_OPEN_INVOICES:
            raise Refused(
                f"{MAX_OPEN_INVOICES} invoices are open, which is the limit; cancel some, or wait until they expire",
                error_code=ErrorCode.LIMIT_REACHED,
            )
        if sale.payment_hash is None:
            sale = Sale.of(self._runtime.entropy(32), hold=sale.hold)
        elif await self.find(sale.payment_hash) is not None:
            field = "payment_hash" if sale.preimage is None else "preimage"
            raise AlreadyDone(
                f"{field}: an invoice or keysend with hash {sale.payment_hash.hex()} exists; use a new preimage"
            )
        assert sale.payment_hash is not None
        made = self._build_invoice(amount_msat, about, expiry_s, sale.payment_hash, final_blocks)
        made = msgspec.structs.replace(made, route_hints=route_hints or made.route_hints, fallbacks=fallbacks)
        text = bolt11.encode(made, self._node_secret)
        promise = receive.invoice_params(made, sale.preimage, hold=sale.hold)
        state = receive.IncomingPayment(payment_hash=made.payment_hash, promise=promise)
        row = InvoiceRecord(
            made.payment_hash,
            state,
            self._runtime.now(),
            text,
            made.description or description,
            made=self._books.numbers.draw(),
        )
        self._open[made.payment_hash] = row
        self._write(row)
        await self._journal.stored()
        return row

    def _build_invoice(
        self,
        amount_msat: int | None,
        about: str | bytes,
        expiry_s: int,
        payment_hash: bytes,
        final_blocks: int,
    ) -> bolt11.Bolt11Invoice:
        return bolt11.Bolt11Invoice(
            network=self._network if self._network != "mainnet" else "bitcoin",
            amount_msat=amount_msat,
            timestamp_s=int(self._runtime.now()),  # bolt11.signature.timestamp
            node_id=self._node_id,
            payment_hash=payment_hash,
            payment_secret=self._runtime.entropy(32),  # bolt11.fields.secret
            description=about if isinstance(about, str) else None,  # bolt11.fields.description
            description_hash=about if isinstance(about, bytes) else None,
            expiry_s=expiry_s,
            # bolt11.fields.expiry
            min_final_cltv_expiry_delta=final_blocks,
            route_hints=self._hints.route_hints(amount_msat),
            features=INVOICE_FEATURES,
        )

    def blinded_invoice(
        self,
        amount_msat: int,
        expiry_s: int,
        origin: bytes,
        *,
        hidden: bool = False,
        named: Sequence[bytes] | None = None,
    ) -> BlindedInvoiceFields:
        """A payment hash and blinded paths to us; nothing is stored before it is paid. Raises Refused.

        `origin` comes back with the payment. With `hidden`, no path begins at us if one can begin at a peer.
        `named`: peers that a path may begin at although they are not public.
        """
        if not 0 < expiry_s <= MAX_EXPIRY_S:
            raise Invalid(f"expiry_s: {expiry_s} is out of range; use 1 to {MAX_EXPIRY_S}")
        return self._blinded.issue(
            amount_msat, expiry_s, origin, self._htlcs.late_height, hidden=hidden, named=named
        )

    async def settle(self, preimage: bytes, *, is_owed: bool = False) -> InvoiceRecord:
        """Settle a hold invoice, durably. Repeating it changes nothing. Raises Refused.

        `is_owed`: we have already given what it pays for, so keeping the preimage would protect nothing.
        """
        return await self._command(
            sha256(preimage), receive.SettleHoldInvoice(preimage, self._htlcs.late_height, is_owed)
        )

    async def cancel(self, payment_hash: bytes) -> InvoiceRecord:
        """Cancel an unpaid invoice and fail back its HTLCs, durably. Raises Refused."""
        return await self._command(payment_hash, receive.CancelInvoice(self._htlcs.late_height))

    async def _command(
        self, payment_hash: bytes, event: receive.SettleHoldInvoice | receive.CancelInvoice
    ) -> InvoiceRecord:
        row = await self.find(payment_hash)
        if row is None:
            raise DoesNotExist(f"no such invoice: none has the payment hash {payment_hash.hex()}")
        row = self._note_doubt(self._note_closed_parts(row))
        if row.is_in_doubt:
            raise Refused(
                "the database is stale, and this invoice may have been settled or cancelled since; "
                "retry once the peer has reconnected and confirmed the channel's state",
                error_code=ErrorCode.OUTCOME_UNKNOWN,
            )
        try:
            row = self._advance(row, event)
        except Refused:
            await self._journal.stored()  # the refusal reports a state too
            raise
        await self._journal.stored()
        return row

    def unsettled(self) -> list[InvoiceRecord]:
        """Invoices that may still be paid, and those whose payment is held; the newest last."""
        return [row for row in self._open.values() if not row.is_unstored]

    @property
    def with_htlcs(self) -> list[InvoiceRecord]:
        """Invoices whose HTLCs are neither settled nor failed yet."""
        return [self._open[payment_hash] for payment_hash in self._waiting]

    def held(self) -> dict[bytes, InvoiceRecord]:
        """Hold invoices that are paid in full, and wait to be settled or cancelled."""
        rows = (self._open[payment_hash] for payment_hash in self._waiting)
        return {row.payment_hash: row for row in rows if row.state.phase is receive.IncomingPhase.HELD}

    def delete_unpaid(self, payment_hash: bytes) -> None:
        """Delete an invoice that can no longer be paid, unless it has HTLCs."""
        if payment_hash not in self._waiting:
            self._open.pop(payment_hash, None)
            self._rows.delete(payment_hash)

    async def delete_cancelled(self, payment_hash: bytes) -> None:
        """Delete a cancelled or expired invoice, durably. Raises Refused."""
        row = await self.find(payment_hash)
        if row is None:
            raise DoesNotExist(f"payment_hash: no such invoice: {payment_hash.hex()}")
        if not row.bolt11:  # without its row, a stateless invoice could be paid again
            raise Refused("payment_hash: is not that of a BOLT 11 invoice; only those can be deleted")
        is_cancelled = row.state.phase is receive.IncomingPhase.CANCELLED and row.state.preimage is None
        if payment_hash in self._waiting or not (is_cancelled or row.has_expired(self._runtime.now())):
            raise Refused(
                f"payment_hash: the invoice is {row.state.status}; only a cancelled or expired one can be deleted"
            )
        self.delete_unpaid(payment_hash)
        await self._journal.stored()

    async def _expire(self, hashes: Sequence[bytes]) -> int:
        """Mark invoices as expired, and return how many. Those with HTLCs settle or time out first."""
        expired = 0
        for payment_hash, stored in (await self._rows.read(hashes)).items():
            row = self._open.get(payment_hash) or msgspec.msgpack.decode(stored.data, type=InvoiceRecord)
            is_due = stored.open_until_s and row.has_expired(self._runtime.now())
            if is_due and payment_hash not in self._waiting and not self._htlcs.resting:
                self._open.pop(payment_hash, None)
                self._write(msgspec.structs.replace(row, is_expired=True))
                expired += 1
        return expired

    def _forget_expired(self) -> None:
        """Drop expired invoices from memory. They accept no payment, and stay in the database."""
        now_s = self._runtime.now()
        for payment_hash, row in list(self._open.items()):
            promise = row.state.promise
            if promise is not None and promise.expires_at_s < now_s and not row.state.parts:
                del self._open[payment_hash]

    async def find(self, payment_hash: bytes) -> InvoiceRecord | None:
        """The record of an invoice or keysend as of the moment of return. It may not be durable yet."""
        stored = {} if payment_hash in self._open else await self._rows.read((payment_hash,))
        if (row := self._open.get(payment_hash)) is not None:
            return row
        return msgspec.msgpack.decode(stored[payment_hash].data, type=InvoiceRecord) if stored else None

    async def preimages(self, hashes: Sequence[bytes]) -> list[bytes | None]:
        """The preimages of these invoices. None for a hold invoice, which only its owner may settle."""
        known = {each: self._open[each] for each in hashes if each in self._open}
        for payment_hash, stored in (await self._rows.read(set(hashes) - set(known))).items():
            known[payment_hash] = msgspec.msgpack.decode(stored.data, type=InvoiceRecord)
        promises = (known[each].state.promise if each in known else None for each in hashes)
        return [None if promise is None or promise.hold else promise.preimage for promise in promises]

    # HTLCs

    def holds(self, htlc: relay.IncomingHtlc) -> bool:
        """Whether it is already a part of a payment to us."""
        row = self._open.get(htlc.payment_hash)
        return row is not None and any(part.key == htlc.key for part in row.state.parts)

    def part_arrived(self, htlc: relay.IncomingHtlc, final: relay.FinalHopDecision) -> None:
        payment_hash = htlc.payment_hash
        if self._htlcs.payer.is_wrong_return_channel(payment_hash, htlc.key.channel_id):
            # BOLT 4 lets a peer choose among its channels with us: we would pay fees for nothing
            self._reject(htlc, final)
        elif payment_hash in self._open or not self._needs_lookup(htlc, final):
            self._receive(htlc, final)
        else:
            if not self._unchecked:
                self._runtime.spawn(self._check_keysends(), "keysends")
            self._unchecked[htlc.key] = htlc, final

    def _needs_lookup(self, htlc: relay.IncomingHtlc, final: relay.FinalHopDecision) -> bool:
        """Whether it is a keysend or pays a stateless invoice, whose hash may have been paid before."""
        if final.path_id is not None:
            return self._ticket(htlc, final) is not None
        return final.payload.keysend_preimage is not None and not self._htlcs.payer.is_circular(
            htlc.payment_hash
        )

    def _ticket(self, htlc: relay.IncomingHtlc, final: relay.FinalHopDecision) -> StatelessInvoice | None:
        if final.path_id is None:
            return None
        return verify_path_id(self._blinded.key, final.path_id, htlc.payment_hash)

    async def _check_keysends(self) -> None:
        """Reject keysends and blinded payments whose hash is already in the database.

        Payers and forwarding nodes know old preimages, and a keysend must not pass for that payment. But a
        refusal would tell the payer of a blinded offer that we issued it, so that keysend is accepted, as any
        node would.
        """
        while batch := list(islice(self._unchecked.values(), MAX_LOOKUPS)):
            try:
                hashes = {htlc.payment_hash for htlc, _ in batch}
                stored = await self._rows.read(hashes)
                hiding = {each for each, row in stored.items() if self._is_hiding(row)}
                if hiding:
                    stored = await self._rows.read(hashes | set(map(_beside, hiding)))
                used = set(stored)
            except Refused as error:
                log.warning("keysends_not_checked", count=len(batch), error=str(error))
                used = None
            for htlc, final in batch:
                if self._htlcs.resting:
                    pass  # it arrives again after the restart
                elif used is None or not self._htlcs.is_claimable(htlc.key):
                    self._htlcs.fail(fail_htlc(htlc.key, final.shared_secret, TemporaryNodeFailure()))
                elif (
                    htlc.payment_hash in hiding
                    and final.path_id is None
                    and _beside(htlc.payment_hash) not in used
                ):
                    if self._receive(htlc, final, is_beside_invoice=True).is_paid:
                        used.add(_beside(htlc.payment_hash))
                elif htlc.payment_hash in used:
                    self._reject(htlc, final)
                elif self._receive(htlc, final).is_paid:
                    used.add(htlc.payment_hash)
                del self._unchecked[htlc.key]

    def _is_hiding(self, stored: InvoiceRow) -> bool:
        origin = msgspec.msgpack.decode(stored.data, type=InvoiceRecord).origin
        return bool(origin) and self._bolt12.hides_us(origin)

    def _reject(self, htlc: relay.IncomingHtlc, final: relay.FinalHopDecision) -> None:
        failure = IncorrectOrUnknownPaymentDetails(htlc.amount_msat, self._htlcs.height)
        self._htlcs.fail(fail_htlc(htlc.key, final.shared_secret, failure))
        self._tell_refused(htlc, "invoice_not_open")

    def _tell_refused(self, htlc: relay.IncomingHtlc | InvoiceHtlcRecord, detail: str) -> None:
        if self._books.events.has_htlc_readers:
            event = HtlcEvent(
                change="refused",
                role="receive",
                incoming=htlc.key,
                in_msat=htlc.amount_msat,
                in_expiry=htlc.cltv_expiry,
                failure=(MppTimeout if detail == "mpp_timeout" else IncorrectOrUnknownPaymentDetails).name,
                detail=detail,
            )
            self._books.events.emit("htlc", event)

    def _tell_htlcs(
        self,
        before: InvoiceRecord,
        event: receive.ReceiveEvent,
        effects: receive.Effects,
        arrived: InvoiceHtlcRecord | None,
    ) -> None:
        known = {each.key: each for each in (*before.htlcs, arrived) if each is not None}
        for effect in effects:
            if isinstance(effect, FailHtlc) and effect.key in known:
                self._tell_refused(known[effect.key], why_not_received(before.state, event))
            elif isinstance(effect, SettleHtlc):
                settled = HtlcEvent(
                    change="settled",
                    role="receive",
                    incoming=effect.key,
                    preimage=effect.preimage,
                    is_settled=True,
                )
                self._books.events.emit("htlc", settled)

    def _new_row(self, htlc: relay.IncomingHtlc, final: relay.FinalHopDecision) -> InvoiceRecord:
        """The record of the stateless invoice in the HTLC's path_id, or else a blank record."""
        payment_hash, ticket = htlc.payment_hash, self._ticket(htlc, final)
        if ticket is None or (description := self._bolt12.describe(ticket.origin)) is None:
            blank = receive.IncomingPayment(payment_hash=payment_hash)
            return InvoiceRecord(
                payment_hash, blank, self._runtime.now(), custom_records=final.custom_records
            )
        state = receive.IncomingPayment(payment_hash=payment_hash, promise=ticket.promise(self._blinded.key))
        return InvoiceRecord(
            payment_hash, state, ticket.created_at_s, description=description, origin=ticket.origin
        )

    def _receive(
        self, htlc: relay.IncomingHtlc, final: relay.FinalHopDecision, *, is_beside_invoice: bool = False
    ) -> InvoiceRecord:
        row = self._open.get(htlc.payment_hash) or self._new_row(htlc, final)
        if is_beside_invoice and row.state.is_blank:
            row = msgspec.structs.replace(row, is_beside_invoice=True)
        if (
            row.origin
            and row.is_unstored
            and not self.holds(htlc)
            and self._bolt12.describe(row.origin) is None
        ):
            # the offer has stopped taking payments since the first part, which times out
            self._reject(htlc, final)
            return row
        event = receive.PartArrived(
            htlc=htlc,
            payload=final.payload,
            shared_secret=final.shared_secret,
            height=self._htlcs.late_height,
            now_s=self._runtime.now(),
        )
        channel, data = self._htlcs.channel_of(htlc.key), final.payload.payment_data
        added = None if channel is None else channel.received.get(htlc.key.htlc_id)
        arrived = InvoiceHtlcRecord(
            key=htlc.key,
            short_channel_id=0 if channel is None else channel.short_channel_id or channel.alias,
            amount_msat=htlc.amount_msat,
            cltv_expiry=htlc.cltv_expiry,
            total_msat=0 if data is None else data.total_msat,
            accepted_height=self._htlcs.height,
            accepted_s=event.now_s,
            accountable=None if added is None else added.accountable,
            custom_records=()
            if row.state.promise is None
            else final.custom_records,  # a keysend's are in its row
        )
        return self._advance(self._note_closed_parts(row), event, arrived)

    def part_removed(self, record: ChannelRecord, key: HtlcKey) -> None:
        """Handle the final removal of a received HTLC that awaited an on-chain claim.

        It ends with its channel, or off chain if the close that we saw never confirmed.
        """
        if key not in self._on_chain:
            return
        if record.channel.phase in ENDED:
            self.follow_claims(record)
        else:
            self._resolve(key, is_claimed=True)

    def follow_claims(self, record: ChannelRecord) -> None:
        """Record the on-chain outcome of the payment parts in a force-closed channel."""
        channel = record.channel
        keys = (HtlcKey(channel.channel_id, False, htlc_id) for htlc_id in channel.received)
        if waiting := [key for key in keys if key in self._on_chain]:
            decided = outcomes(channel, record.keys, self._htlcs.height)
            for key in waiting:
                if key.htlc_id in decided:
                    self._resolve(key, is_claimed=decided[key.htlc_id])

    def _resolve(self, key: HtlcKey, *, is_claimed: bool) -> None:
        self._advance(self._open[self._on_chain.pop(key)], receive.OnChainPartResolved(key, is_claimed))

    def _note_closed_parts(self, row: InvoiceRecord) -> InvoiceRecord:
        """The record, updated for parts whose channels have closed."""
        parts = row.state.parts if payment_waits(row.state) else ()
        keys = frozenset(part.key for part in parts if not self._htlcs.is_claimable(part.key))
        known = frozenset(part.key for part in parts if part.is_stranded)
        return self._advance(row, receive.PartsWentOnChain(keys)) if keys != known else row

    def on_tick(self) -> None:
        """Time out incomplete MPP sets and hold invoices near their expiry."""
        self._expiry.on_tick()
        tick = receive.CheckTimeouts(self._runtime.now(), self._htlcs.late_height)
        for payment_hash in list(self._waiting):
            row = self._note_doubt(self._note_closed_parts(self._open[payment_hash]))
            # after a start no failure can be sent before the peer is back, and then it may prove the database stale
            if not row.is_in_doubt and not all(
                each and each.is_broadcast_unsafe for each in self._channels_of(row)
            ):
                self._advance(row, tick)

    def _note_doubt(self, row: InvoiceRecord) -> InvoiceRecord:
        """Store whether a held payment is only in stale channels. The flag outlives those channels."""
        if row.state.status != receive.IncomingPhase.HELD.value:
            return row
        stale = [channel.is_stale for channel in self._channels_of(row) if channel is not None]
        is_in_doubt = all(stale) if stale else row.is_in_doubt
        if is_in_doubt != row.is_in_doubt:
            row = msgspec.structs.replace(row, is_in_doubt=is_in_doubt)
            self._keep(row)
            self._write(row)
        return row

    def _channels_of(self, row: InvoiceRecord) -> list[Channel | None]:
        return [self._htlcs.channel_of(part.key) for part in row.state.parts]

    def _step(self, before: receive.IncomingPayment, event: receive.ReceiveEvent) -> receive.Step:
        """Every preimage of ours is released here, and only if its HTLCs are still within the exposure limits."""
        after, effects = receive.step(before, event)
        if before.preimage is not None or after.preimage is None:
            return after, effects
        if isinstance(event, receive.SettleHoldInvoice) and event.is_owed:
            return after, effects
        if not (reason := self._htlcs.limit.preimage_refusal(part.key for part in after.parts)):
            return after, effects
        if isinstance(event, receive.PartArrived):  # the other parts time out
            return before, (fail_htlc(event.htlc.key, event.shared_secret, TemporaryNodeFailure()),)
        raise Refused(f"the invoice stays held, because {reason}", error_code=ErrorCode.NOT_ENFORCEABLE)

    def _advance(
        self, row: InvoiceRecord, event: receive.ReceiveEvent, arrived: InvoiceHtlcRecord | None = None
    ) -> InvoiceRecord:
        state, effects = self._step(row.state, event)
        if self._books.events.has_htlc_readers:
            self._tell_htlcs(row, event, effects, arrived)
        htlcs = invoice_htlcs.updated(row.htlcs, state, arrived, self._runtime.now())
        row = msgspec.structs.replace(row, state=state, htlcs=htlcs)
        if state.awaits_chain:
            row = msgspec.structs.replace(row, received_msat=state.amount_msat)
        self._keep(row)
        for effect in effects:
            match effect:
                case receive.StoreIncomingPayment():
                    if row.is_unstored:
                        row = msgspec.structs.replace(row, made=self._books.numbers.draw())
                        self._keep(row)
                    self._write(row)
                case receive.StorePaymentReceived(_, _, amount_msat, keysend):
                    is_ours = self._htlcs.payer.is_circular(row.payment_hash)
                    if is_ours and keysend:
                        continue  # the payment has its own record
                    row = msgspec.structs.replace(
                        row,
                        received_msat=amount_msat,
                        received_s=self._runtime.now(),
                        keysend=keysend,
                        made=row.made or self._books.numbers.draw(),
                        paid=self._books.numbers.draw(),
                    )
                    self._write(row)
                    if row.origin:
                        self._bolt12.paid(row)
                    if not is_ours:  # a circular payment is no income
                        self._books.received(amount_msat)
                case SettleHtlc():
                    self._htlcs.settle(effect)
                case FailHtlc():
                    self._htlcs.fail(effect)
                case _:
                    assert_never(effect)
        return row

    def _keep(self, row: InvoiceRecord) -> None:
        """Keep the record in memory for as long as it can change."""
        state = row.state
        if payment_waits(state):
            self._waiting[row.payment_hash] = None
        else:
            self._waiting.pop(row.payment_hash, None)
        if state.awaits_chain:
            self._on_chain |= {part.key: row.payment_hash for part in state.parts if part.is_stranded}
        is_open = state.promise is not None and state.status in OPEN_STATES and not row.is_expired
        if state.awaits_chain or (is_open and (state.parts or not row.is_unstored)):
            self._open[row.payment_hash] = row
        else:
            self._open.pop(row.payment_hash, None)

    def keep_forward(self, known: InvoiceRecord | None, htlc: relay.IncomingHtlc, preimage: bytes) -> None:
        """Record a forward that the interceptor settled as income. `known` is its hash's earlier record."""
        self._books.received(htlc.amount_msat)
        if known is not None and (known.state.promise is not None or known.keysend):
            return  # it does not pay that invoice
        number, payment_hash = self._books.numbers.draw(), htlc.payment_hash
        if known is None:
            state = receive.IncomingPayment(payment_hash=payment_hash, preimage=preimage)
            known = InvoiceRecord(
                payment_hash, state, self._runtime.now(), description=KEPT_FORWARD, made=number
            )
        row = msgspec.structs.replace(
            known,
            received_msat=known.received_msat + htlc.amount_msat,
            received_s=self._runtime.now(),
            paid=number,
        )
        self._write(row)

    def _write(self, row: InvoiceRecord) -> None:
        stored = invoice_row(row)
        self._rows.write(stored)
        self._expiry.written(stored)
        self._books.events.emit("invoice", row)


def invoice_row(row: InvoiceRecord) -> InvoiceRow:
    promise = row.state.promise
    open_until_s = expired_s = 0
    if row.state.status == receive.IncomingPhase.HELD.value or row.state.awaits_chain:
        open_until_s = HELD_UNTIL_S
    elif promise is not None and row.state.status == receive.IncomingPhase.OPEN.value:
        open_until_s, expired_s = (0, promise.expires_at_s) if row.is_expired else (promise.expires_at_s, 0)
    data = msgspec.msgpack.encode(row)
    tag = 0 if promise is None else secret_tag(promise.payment_secret)
    return InvoiceRow(row.key, open_until_s, data, row.made, row.paid, tag, expired_s)


def _beside(payment_hash: bytes) -> bytes:
    """The row key of a keysend that shares an invoice's hash.

    Its preimage has more than 32 bytes, so it is no payment's hash.
    """
    return sha256(b"keysend" + payment_hash)


def payment_waits(state: receive.IncomingPayment) -> bool:
    """Whether HTLCs are kept until others complete the set, or until somebody settles or cancels it."""
    return bool(state.parts) and state.preimage is None
