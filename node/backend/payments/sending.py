"""Sends our payments: runs their state machines, and stores each with its HTLCs."""

import asyncio
from collections.abc import Callable, Mapping
from functools import partial
from itertools import islice, pairwise
from typing import NamedTuple, Protocol, assert_never

import msgspec

from node.backend.books.books import Accounting
from node.backend.channels.channels import ChannelRegistry
from node.backend.channels.summary import Trait
from node.backend.payments.payment_count import PaymentCountCache
from node.backend.payments.searches import RouteSearchQueue
from node.backend.relay.channel_htlcs import INTERNAL
from node.backend.relay.htlcs import HtlcSwitch
from node.backend.store.journal import Journal
from node.backend.store.store import Statements, Store
from node.backend.store.tables import (
    PARTS,
    PAYMENT_COUNT,
    PAYMENT_OF_HASH,
    PAYMENTS,
    PAYMENTS_AS_MADE,
    PAYMENTS_IN_TURN,
    RUNNING_PAYMENTS,
    SETTLED_PAYMENTS,
    PageRange,
    PaymentPartRow,
    PaymentRow,
    only,
)
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.availability import Availability
from node.channel.limits import spendable_msat
from node.crypto.hashes import sha256
from node.errors import AlreadyDone, ErrorCode, Refused
from node.pathfinding.observations import Lesson
from node.pathfinding.pair_history import PairHistory
from node.pathfinding.work import Work
from node.payment import send
from node.payment.attempts import update_pair_history
from node.payment.htlc import HtlcKey
from node.payment.htlc_events import Change, HtlcEvent
from node.payment.paused_payments import PausedPayments
from node.payment.route import Route
from node.payment.slot_queues import SlotQueues
from node.runtime import logs
from node.runtime.batched_iteration import collect
from node.runtime.runtime import Runtime
from node.wire.bolt4 import TemporaryChannelFailure
from node.wire.ids import ChannelId, NodeId

MAX_RUNNING = 10_000  # payments under way at once
MAX_ENDED_KEPT = 1_000  # recent results cached, to avoid a database read
OTHER_ROUTES_EVERY_S = 5.0  # the first in each queue for a slot looks whether another route has opened
ANSWER_US = 500  # to build and offer the HTLCs that a search has found

log = logs.get("send")


class PaymentSendResult(NamedTuple):
    """How a payment ended."""

    preimage: bytes | None
    fee_msat: int
    reason: str


class AttemptEvent(NamedTuple):
    """The event sent when a payment, or one of its HTLCs, begins or ends."""

    payment: send.OutgoingPayment


class Pathfinder(Protocol):
    """Finds routes, and learns from the results of attempts."""

    def search(self, request: send.FindRoutes) -> Work[tuple[Route, ...] | str]: ...
    def failure_code(self, request: send.FindRoutes) -> Work[ErrorCode]: ...
    def is_full(self, channel_id: ChannelId) -> bool: ...
    def full_channels(self, request: send.FindRoutes) -> Work[dict[ChannelId, NodeId]]: ...
    def awaited_peers(self, request: send.FindRoutes, *, was_full: bool) -> Work[tuple[NodeId, ...]]: ...
    def learn(self, observations: tuple[Lesson, ...]) -> None: ...
    def track(self, route: Route, *, is_in_flight: bool) -> None: ...
    def channel_update(self, raw: bytes, node_id: bytes) -> None: ...


class PaymentRecord:
    """A running payment: its current state, and the future for its result."""

    __slots__ = ("_draw", "done", "payment", "started_s")

    def __init__(self, payment: send.OutgoingPayment, started_s: float, draw: Callable[[], int]) -> None:
        """`draw` returns a new change number for each write."""
        self.payment = payment
        self._draw = draw
        self.started_s = started_s
        self.done: asyncio.Future[PaymentSendResult] = asyncio.get_running_loop().create_future()

    def statement(self) -> Callable[[], tuple[str, PaymentRow]]:
        return partial(_put, self.payment, self._draw())


def _put(payment: send.OutgoingPayment, turn: int) -> tuple[str, PaymentRow]:
    return PAYMENTS.put, payment_row(payment, turn)


def payment_row(payment: send.OutgoingPayment, turn: int) -> PaymentRow:
    data = msgspec.msgpack.encode(payment)
    made = 0 if payment.is_deleted else payment.index
    is_settled = payment.phase is send.OutgoingPhase.SETTLED
    return PaymentRow(payment.payment_hash, int(payment.is_running), data, turn, made, int(is_settled))


def _decode(row: PaymentRow) -> send.OutgoingPayment:
    payment = msgspec.msgpack.decode(row.data, type=send.OutgoingPayment)
    return payment if payment.index else msgspec.structs.replace(payment, index=row.made)  # before schema 5


class PaymentSender:
    """Implements `htlcs.OutgoingPaymentHandler`."""

    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        books: Accounting,
        channels: ChannelRegistry,
        htlcs: HtlcSwitch,
        pathfinder: Pathfinder,
        searches: RouteSearchQueue,
        channel_of: Callable[[int], ChannelId | None],
        short_channel_id: Callable[[int], int] = lambda alias: alias,
        with_usable_paths: Callable[[send.OutgoingPayment], send.OutgoingPayment] = lambda payment: payment,
    ) -> None:
        """`channel_of` resolves a short channel id or alias. `short_channel_id` maps an alias to the real id."""
        self._runtime = runtime
        self._journal = journal
        self._books = books
        self._channels = channels
        self._htlcs = htlcs
        self._pathfinder = pathfinder
        self._channel_of = channel_of
        self._short_channel_id = short_channel_id
        self._with_usable_paths = with_usable_paths
        self._paused = PausedPayments()
        self._running: dict[bytes, PaymentRecord] = {}
        self._ended: dict[bytes, send.OutgoingPayment] = {}
        self._asked: dict[bytes, asyncio.Event] = {}  # hashes about to begin; set once that is decided
        self._parts: dict[HtlcKey, tuple[PaymentRecord, int]] = {}
        self._store: Store
        self._count = PaymentCountCache()
        self._slots = SlotQueues()
        self._other_routes_s = 0.0
        self._is_retrying = False
        self.history = PairHistory()
        self.searches = searches
        self.refuses_new = False  # in maintenance
        self.resting = False  # the backend is stopping; running payments resume after the restart
        journal.after_commit(self._find_again)

    @property
    def by_hash(self) -> Mapping[bytes, PaymentRecord]:
        """The payments in flight."""
        return self._running

    @property
    def parts(self) -> Mapping[HtlcKey, tuple[PaymentRecord, int]]:
        """The payment and the part id of each HTLC."""
        return self._parts

    def load(self, store: Store) -> None:
        """Load the payments in flight. `resume` continues them."""
        self._store = store
        for row in RUNNING_PAYMENTS.read(store):
            payment = _decode(row)
            self._track((), payment.parts)
            self._running[payment.payment_hash] = PaymentRecord(
                payment, self._runtime.now(), self._books.numbers.draw
            )
        for channel_id, htlc_id, payment_hash, part_id in PARTS.all.read(store):
            if outgoing := self._running.get(payment_hash):
                self._parts[HtlcKey(channel_id, True, htlc_id)] = (outgoing, part_id)

    def restored(self) -> Statements:
        """After loading an older database: a payment that was searching may have sent parts since."""
        trying = [each for each in self._running.values() if not each.payment.giving_up]
        for outgoing in trying:
            payment = outgoing.payment
            is_in_doubt = payment.is_in_doubt or bool(payment.missing_msat)
            outgoing.payment = msgspec.structs.replace(payment, is_in_doubt=is_in_doubt, is_restored=True)
        return [(PAYMENTS.put, [outgoing.statement()()[1] for outgoing in trying])]

    def resume(self) -> None:
        """Fail the parts that have no HTLC, then continue every payment. Call it after channels resume."""
        for outgoing in list(self._running.values()):
            alive = {part_id for owner, part_id in self._parts.values() if owner is outgoing}
            for part in outgoing.payment.parts:
                if part.part_id not in alive:
                    refusal = send.LocalRefusal("restart", may_pass=True)
                    lost = send.PartFailed(part.part_id, refusal, self._runtime.now())
                    self._advance(outgoing, lost)
            self._advance(outgoing, send.StartPayment(self._runtime.now()))

    async def pay(
        self,
        payment: send.OutgoingPayment,
        *,
        hash_is_given: bool = False,
        begun: Callable[[send.OutgoingPayment], None] | None = None,
    ) -> tuple[send.OutgoingPayment, PaymentSendResult]:
        """Run a payment to its end. Raises Refused if it must not start.

        A keysend's hash is assumed new unless `hash_is_given`. `begun` is called once the payment can no
        longer be refused.
        """
        payment_hash = payment.payment_hash
        self._check_not_running(payment_hash)
        # reserve the hash while the database is read
        decided = self._asked[payment_hash] = asyncio.Event()
        try:
            may_be_known = hash_is_given or payment.keysend_preimage is None
            failed = await self._failed_before(payment_hash) if may_be_known else None
        finally:
            del self._asked[payment_hash]
            decided.set()
        self._check_not_running(payment_hash)  # a late preimage may have settled it meanwhile
        if self.refuses_new:
            raise Refused(
                "the node is in maintenance, and starts no payment; end that with `lnnode maintenance off`",
                error_code=ErrorCode.CHANNEL_UNAVAILABLE,
            )
        if len(self._running) >= MAX_RUNNING:
            raise Refused(
                f"{MAX_RUNNING} payments are in flight, which is the limit; retry when some have ended",
                error_code=ErrorCode.LIMIT_REACHED,
            )
        if payment.blinded_paths:
            payment = self._with_usable_paths(payment)
        if failed is not None:
            self._count.retried(0 if failed.is_deleted else failed.index)
            payment = msgspec.structs.replace(payment, closed_parts=failed.closed_parts)
        payment = msgspec.structs.replace(payment, index=self._books.numbers.draw())
        outgoing = PaymentRecord(payment, self._runtime.now(), self._books.numbers.draw)
        self._running[payment_hash] = outgoing
        self._books.events.emit("payment", payment)
        self._books.events.emit("attempt", AttemptEvent(payment))
        self._advance(outgoing, send.StartPayment(self._runtime.now()))
        if begun is not None:
            begun(outgoing.payment)
        result = await outgoing.done
        return outgoing.payment, result

    def given_up_if_pathless(self, payment: send.OutgoingPayment) -> send.OutgoingPayment:
        """Mark a payment with no usable blinded path, so `pay` stores it as failed and does not refuse it."""
        try:
            if payment.blinded_paths:
                self._with_usable_paths(payment)
        except Refused as error:
            if error.error_code is ErrorCode.NO_ROUTE:
                return msgspec.structs.replace(
                    payment,
                    blinded_paths=(),
                    giving_up=True,
                    last_reason=str(error),
                    failure_code=error.error_code,
                )
        return payment

    async def add_part(self, other: send.OutgoingPayment) -> tuple[send.OutgoingPayment, int] | None:
        """Add a part to the payment in flight with this hash, and return that payment and the part's id.

        Returns None if there is no such payment; the caller can then start one with `pay` before any other
        caller. Raises Refused.
        """
        while (asked := self._asked.get(other.payment_hash)) is not None:
            await asked.wait()
        outgoing = self._running.get(other.payment_hash)
        if outgoing is None or self.resting or outgoing.payment.phase is not send.OutgoingPhase.RUNNING:
            return None
        part_id = outgoing.payment.sent_parts
        added = send.AddPart(
            other=other,
            height=self._htlcs.late_height,
            entropy=self._runtime.entropy(32),
            now_s=self._runtime.now(),
            short_channel_ids=self._first_hops((other.route,)),
        )
        self._advance(outgoing, added)
        return outgoing.payment, part_id

    def cancel(self, payment_hash: bytes, index: int | None) -> None:
        """Stop sending parts for the payment in flight with this hash, and this index if given."""
        outgoing = self._running.get(payment_hash)
        if outgoing is not None and index in (None, outgoing.payment.index):
            self._advance(outgoing, send.CancelPayment())

    def delete(self, number: int, payment: send.OutgoingPayment, *, failed_attempts_only: bool) -> bool:
        """Delete what `find` or `payments` has just returned; False if it is in flight or has changed since.

        Of a payment that has settled, or still may, the row stays without its routes, invoice and records.
        """
        payment_hash = payment.payment_hash
        is_busy = payment_hash in self._running or payment_hash in self._asked
        if is_busy or payment.is_running or self._ended.get(payment_hash, payment) != payment:
            return False
        if not failed_attempts_only:
            self._count.deleted()
        if failed_attempts_only:
            settled = tuple(each for each in payment.attempts if each.failure is None)
            left = msgspec.structs.replace(payment, attempts=settled)
        elif payment.phase is send.OutgoingPhase.FAILED and not payment.closed_parts:
            self._ended.pop(payment_hash, None)
            self._journal.write(PAYMENTS.delete, payment_hash)
            return True
        else:
            left = send.erased(payment)
        if payment_hash in self._ended:
            self._ended[payment_hash] = left
        if left != payment:
            sql, row = _put(left, number)
            self._journal.write(sql, *row)
        return True

    async def check_unpaid(self, payment_hash: bytes) -> None:
        """Raises AlreadyDone unless the hash is certain to be neither paid nor in flight."""
        self._check_not_running(payment_hash)
        await self._failed_before(payment_hash)
        self._check_not_running(payment_hash)

    def _check_not_running(self, payment_hash: bytes) -> None:
        running = self._running.get(payment_hash)
        _check_not_settled(running.payment if running else self._ended.get(payment_hash))
        if running is not None or payment_hash in self._asked:
            raise AlreadyDone(
                f"payment {payment_hash.hex()} is in flight; follow it with `payment`",
                error_code=ErrorCode.PAYMENT_IN_FLIGHT,
            )

    async def _failed_before(self, payment_hash: bytes) -> send.OutgoingPayment | None:
        """Return the last attempt. Raises AlreadyDone if it ever succeeded: no invoice is paid twice."""
        known = self._ended.get(payment_hash)
        if known is None:
            try:
                found = await self._read(payment_hash)
            except Refused as error:
                raise AlreadyDone(
                    f"cannot tell whether {payment_hash.hex()} was paid before, so nothing was sent: {error}",
                    error_code=ErrorCode.OUTCOME_UNKNOWN,
                ) from error
            known = None if found is None else found[1]
        _check_not_settled(known)
        return known

    async def find(self, payment_hash: bytes) -> tuple[int, send.OutgoingPayment] | None:
        """A payment and its last change number. Never returns a failure that a retry has superseded."""
        while True:
            await self._journal.stored()
            found = await self._read(payment_hash)
            if found is not None and found[1].phase is not send.OutgoingPhase.FAILED:
                return found
            if (asked := self._asked.get(payment_hash)) is not None:
                await asked.wait()
            elif payment_hash not in self._running:
                return found

    async def _read(self, payment_hash: bytes) -> tuple[int, send.OutgoingPayment] | None:
        query = partial(PAYMENT_OF_HASH.read, self._store, payment_hash)
        row = only(await self._runtime.run_blocking("store", query))
        return None if row is None else (row.turn, _decode(row))

    @property
    def in_flight(self) -> list[send.OutgoingPayment]:
        return [outgoing.payment for outgoing in self._running.values()]

    @property
    def pending(self) -> int:
        return len(self._running)

    async def payments(
        self, page: PageRange, *, by_index: bool = False, settled: bool = False, to_delete: bool = False
    ) -> list[tuple[int, send.OutgoingPayment]]:
        """A page of payments, each with its last change number, and paged by that.

        `by_index` pages by index and leaves out deleted payments. `settled` lists only settled ones, by
        index. `to_delete` reads between two commits, so that `delete` knows of every later change.
        """
        pages = SETTLED_PAYMENTS if settled else PAYMENTS_AS_MADE if by_index else PAYMENTS_IN_TURN
        if to_delete:
            await self._journal.stored()
            rows = await self._runtime.run_blocking("store", partial(pages.read, self._store, page))
            return [(row.turn, _decode(row)) for row in rows]
        rows = await self._journal.read(partial(pages.read, page=page))
        return await collect((row.turn, _decode(row)) for row in rows)

    async def count(self) -> int:
        """The number of payments that `payments` lists by index."""
        return await self._count.read(self._books.numbers.draw(), self._count_between)

    async def _count_between(self, after: int, until: int) -> int:
        (row,) = await self._journal.read(lambda reader: PAYMENT_COUNT.read(reader, after, until))
        return row.entries

    async def running(self) -> list[tuple[int, send.OutgoingPayment]]:
        """The payments in flight, oldest first, in the form that `payments` returns."""
        found = [(self._books.numbers.draw(), each.payment) for each in self._running.values()]
        await self._journal.stored()
        return found

    def on_tick(self) -> None:
        """Check the payments' deadlines and pauses. Called twice a second."""
        timeout = send.CheckDeadline(self._runtime.now())
        for outgoing in list(self._running.values()):
            if outgoing.payment.deadline_s <= timeout.now_s and not outgoing.payment.giving_up:
                self._advance(outgoing, timeout)
            elif (retry_s := outgoing.payment.retry_s) is not None and retry_s <= timeout.now_s:
                self._retry(outgoing)
        is_due = timeout.now_s >= self._other_routes_s
        if is_due or not self._slots.by_channel:
            self._other_routes_s = timeout.now_s + OTHER_ROUTES_EVERY_S
        self._find_again(also_if_full=is_due)

    def channel_returned(self, peer: NodeId, node_id: NodeId) -> None:
        """Go on with the payments that wait for our channel with this peer. `node_id` is ours."""
        for payment_hash in list(self._paused.waiting_for((node_id, peer))):
            if (outgoing := self._running.get(payment_hash)) is not None:
                self._retry(outgoing)

    def _retry_one_along(self, source: bytes, route: Route) -> None:
        """An HTLC has left this route, so its slots are free for the payment that has waited longest."""
        for pair in pairwise((source, *(hop.node_id for hop in route))):
            for payment_hash in list(islice(self._paused.waiting_for(pair), 1)):
                self._channels.tell(partial(self._retry, self._running[payment_hash]))
                return

    def _retry(self, outgoing: PaymentRecord) -> None:
        if outgoing.payment.retry_s is not None and not (self.resting or outgoing.payment.is_in_doubt):
            self._advance(outgoing, send.RetrySearch(self._runtime.now()))

    # HTLCs

    def is_circular(self, payment_hash: bytes) -> bool:
        found = self._running.get(payment_hash)
        return found is not None and found.payment.destination == found.payment.source

    def is_wrong_return_channel(self, payment_hash: bytes, channel_id: ChannelId) -> bool:
        found = self._running.get(payment_hash)
        return found is not None and found.payment.last_channel not in (b"", channel_id)

    def part_fulfilled(
        self, key: HtlcKey, preimage: bytes, attribution: bytes | None = None, payload: bytes | None = None
    ) -> bool:
        found = self._take(key)
        if found is not None:
            self._tell_htlc("settled", *found, key.channel_id, key.htlc_id, preimage)
            event = send.PartFulfilled(found[1], preimage, self._runtime.now(), attribution, payload)
            self._advance(found[0], event)
        return found is not None

    def closed_part_fulfilled(self, key: HtlcKey, preimage: bytes, lost: Callable[[], None]) -> None:
        """Handle a late preimage for an HTLC that was written off: its payment has succeeded after all.

        `lost` is called if no payment counts the HTLC as sent.
        """
        event = send.ForceClosedPartFulfilled(key, preimage, self._runtime.now())
        self._runtime.spawn(self._correct(event, lost), "late preimage")

    async def _correct(self, event: send.ForceClosedPartFulfilled, lost: Callable[[], None]) -> None:
        payment_hash = sha256(event.preimage)
        try:
            found = None if payment_hash in self._running else await self._read(payment_hash)
        except Refused as error:
            log.error("late_preimage_not_recorded", payment_hash=payment_hash.hex(), error=str(error))
            found = None
        outgoing = self._running.get(payment_hash)
        if outgoing is None and (ended := self._ended.get(payment_hash) or (found[1] if found else None)):
            outgoing = PaymentRecord(ended, self._runtime.now(), self._books.numbers.draw)
        if outgoing is None or send.step(outgoing.payment, event)[0] is outgoing.payment:
            lost()
        else:
            self._advance(outgoing, event)

    def part_failed(self, key: HtlcKey, effect: fx.HtlcFailed | fx.HtlcMalformed | fx.HtlcDropped) -> bool:
        found = self._take(key)
        if found is None:
            return False
        failure: send.ReturnPacket | send.MalformedOnion | send.LocalRefusal
        match effect:
            case fx.HtlcFailed(_, b""):
                failure = send.LocalRefusal("the channel was closed", key)
            case fx.HtlcFailed(_, reason, attribution):
                failure = send.ReturnPacket(reason, attribution)
            case fx.HtlcMalformed(_, _, code):
                failure = send.MalformedOnion(code)
            case fx.HtlcDropped():
                failure = send.LocalRefusal("the connection was lost", may_pass=True)
            case _:
                assert_never(effect)
        outgoing, part_id = found
        self._tell_htlc("failed", outgoing, part_id, key.channel_id, key.htlc_id)
        if isinstance(effect, fx.HtlcDropped) and self._may_have_been_retried(outgoing.payment):
            outgoing.payment = msgspec.structs.replace(outgoing.payment, is_in_doubt=True)
        self._advance(outgoing, send.PartFailed(part_id, failure, self._runtime.now()))
        return True

    def _may_have_been_retried(self, payment: send.OutgoingPayment) -> bool:
        """Whether the payment may have been retried after the database copy was made.

        Dropping an unsigned part leaves no trace in its channel, but a retry does in another.
        """
        return payment.is_restored and any(r.channel.is_stale for r in self._channels.summary[Trait.STALE])

    def _take(self, key: HtlcKey) -> tuple[PaymentRecord, int] | None:
        found = self._parts.pop(key, None)
        if found is not None:
            self._journal.write(PARTS.delete, key.channel_id, key.htlc_id)
        return found

    # steps

    def _advance(self, outgoing: PaymentRecord, event: send.SendEvent) -> None:
        before = outgoing.payment
        outgoing.payment, effects = send.step(before, event)
        self._journal.store(outgoing)
        self._note_progress(before, outgoing.payment)
        for effect in effects:
            self._run(outgoing, effect)
        payment = outgoing.payment
        if not payment.is_running:
            self._running.pop(payment.payment_hash, None)
            self._slots.discard(payment.payment_hash)
            self._ended.pop(payment.payment_hash, None)  # the newest last
            self._ended[payment.payment_hash] = payment
            if len(self._ended) > MAX_ENDED_KEPT:
                self._journal.reply(self._forget_oldest)  # not before the database has it

    def _note_progress(self, before: send.OutgoingPayment, after: send.OutgoingPayment) -> None:
        if after.parts is not before.parts:
            self._track(before.parts, after.parts)
        is_resolved = after.attempts is not before.attempts
        if after.retry_s != before.retry_s:
            self._paused.update(after)
        if is_resolved:
            update_pair_history(self.history, after.source, after.attempts[-1])
            if after.attempts[-1].failure is None:
                self._retry_one_along(after.source, after.attempts[-1].route)
        if is_resolved or after.sent_parts != before.sent_parts or after.phase is not before.phase:
            self._books.events.emit("attempt", AttemptEvent(after))

    def _track(self, before: tuple[send.OutgoingPart, ...], after: tuple[send.OutgoingPart, ...]) -> None:
        for parts, others in ((before, after), (after, before)):
            for part in parts:
                if all(part.part_id != other.part_id for other in others):
                    self._pathfinder.track(part.route, is_in_flight=parts is after)

    def _tell_htlc(
        self,
        change: Change,
        outgoing: PaymentRecord,
        part_id: int,
        channel_id: ChannelId | None,
        htlc_id: int | None = None,
        preimage: bytes | None = None,
    ) -> None:
        if not self._books.events.has_htlc_readers:
            return
        for part in outgoing.payment.parts:
            if part.part_id == part_id:
                event = HtlcEvent(
                    change=change,
                    role="send",
                    out_channel=channel_id,
                    out_htlc_id=htlc_id,
                    attempt_number=outgoing.payment.attempt_number(part_id),
                    out_msat=part.route[0].amount_msat,
                    out_expiry=part.height + part.route[0].expiry_delta,
                    preimage=preimage,
                    failure=TemporaryChannelFailure.name if change == "refused" else "",
                    detail="not_added" if change == "refused" else "",
                    is_settled=change == "settled",
                )
                self._books.events.emit("htlc", event)

    def _forget_oldest(self) -> None:
        if len(self._ended) > MAX_ENDED_KEPT:
            del self._ended[next(iter(self._ended))]

    def _run(self, outgoing: PaymentRecord, effect: send.Effect) -> None:
        match effect:
            case send.FindRoutes():
                self._find(outgoing, effect)
            case send.SendPart():
                self._send(outgoing, effect)
            case send.RecordObservations(observations):
                self._pathfinder.learn(observations)
            case send.ApplyChannelUpdate(raw, node_id):
                self._pathfinder.channel_update(raw, node_id)
            case send.ReportResult(send.SettledResult(preimage, fee_msat)):
                self._books.sent(outgoing.payment)
                self._journal.reply(
                    partial(_finish, outgoing.done, PaymentSendResult(preimage, fee_msat, ""))
                )
            case send.ReportResult(send.FailedResult(reason)):
                self._books.sent(outgoing.payment)
                self._journal.reply(partial(_finish, outgoing.done, PaymentSendResult(None, 0, reason)))
            case send.ReportResult():
                raise AssertionError("a payment settles or fails")
            case _:
                assert_never(effect)

    def _find_again(self, *, also_if_full: bool = False) -> None:
        if self._is_retrying or not self._slots.by_channel:
            return
        if due := [c for c in self._slots.by_channel if also_if_full or not self._pathfinder.is_full(c)]:
            self._is_retrying = True
            self.searches.submit(self._retry_waiting(due, also_if_full=also_if_full))

    def _retry_waiting(self, channel_ids: list[ChannelId], *, also_if_full: bool) -> Work[None]:
        """Give freed HTLC slots to the searches that have waited longest."""
        queues = self._slots.by_channel
        try:
            for channel_id in channel_ids:
                while channel_id in queues and (also_if_full or not self._pathfinder.is_full(channel_id)):
                    payment_hash, request = self._slots.pop(channel_id)
                    yield from self._search(self._running[payment_hash], request)
                    if payment_hash in queues.get(channel_id, ()):
                        break
        finally:
            self._is_retrying = False
        self._find_again()  # a commit may have passed meanwhile

    def _find(self, outgoing: PaymentRecord, request: send.FindRoutes) -> None:
        self.searches.submit(self._search(outgoing, request))

    def _search(self, outgoing: PaymentRecord, request: send.FindRoutes) -> Work[None]:
        """Search for routes in slices. The payment and our channels may change between slices."""
        if self.resting or not _wants_routes(outgoing.payment):
            return
        full = yield from self._pathfinder.full_channels(request)
        found = (
            "" if _is_outdated(request, outgoing.payment) else (yield from self._pathfinder.search(request))
        )
        code, peers = ErrorCode.NO_ROUTE, tuple[NodeId, ...]()
        if found and isinstance(found, str):
            code = yield from self._pathfinder.failure_code(request)
            full |= yield from self._pathfinder.full_channels(request)
            if not request.can_retry or (full and code is ErrorCode.INSUFFICIENT_BALANCE):
                peers = yield from self._pathfinder.awaited_peers(request, was_full=bool(full))
        if self.resting or not _wants_routes(outgoing.payment):
            return
        if _is_outdated(request, outgoing.payment):
            self._channels.tell(partial(self._advance, outgoing, send.StartPayment(self._runtime.now())))
        elif not isinstance(found, str):
            self._on_routes_found(outgoing, found)
        elif any(peer in peers for peer in full.values()):
            best_first = sorted(full, key=lambda channel_id: full[channel_id] not in peers)
            self._slots.add(outgoing.payment.payment_hash, request, best_first)
            self._find_again()  # a slot may have come free during the search
        elif peers or request.can_retry:
            cause = send.NoRouteFound(found, code, may_pass=True, awaited_peers=peers)
            self._channels.tell(
                partial(self._advance, outgoing, send.PauseSearch(cause, self._runtime.now()))
            )
        else:
            self._channels.tell(partial(self._advance, outgoing, send.NoRouteFound(found, code)))
        yield ANSWER_US

    def _on_routes_found(self, outgoing: PaymentRecord, found: tuple[Route, ...]) -> None:
        answer = send.RoutesFound(
            routes=found,
            height=self._htlcs.late_height,
            entropy=self._runtime.entropy(32),
            now_s=self._runtime.now(),
            short_channel_ids=self._first_hops(found),
        )
        self._channels.tell(partial(self._advance, outgoing, answer))

    def _first_hops(self, routes: tuple[Route, ...]) -> dict[int, int]:
        return {each[0].short_channel_id: self._short_channel_id(each[0].short_channel_id) for each in routes}

    def _send(self, outgoing: PaymentRecord, part: send.SendPart) -> None:
        channel_id = self._channel_of(part.short_channel_id)
        add = ev.Add(
            INTERNAL, part.amount_msat, part.payment_hash, part.cltv_expiry, part.onion, is_own_payment=True
        )
        key = self._htlcs.offer(channel_id, add) if channel_id is not None else "no such channel"
        if isinstance(key, str):
            self._tell_htlc("refused", outgoing, part.part_id, channel_id)
            refusal = send.LocalRefusal(
                key,
                is_unknown_channel=channel_id is None,
                may_pass=self._is_busy(channel_id, part.amount_msat),
            )
            refused = send.PartFailed(part.part_id, refusal, self._runtime.now())
            self._channels.tell(partial(self._advance, outgoing, refused))
            return
        self._parts[key] = (outgoing, part.part_id)
        self._tell_htlc("offered", outgoing, part.part_id, key.channel_id, key.htlc_id)
        row = PaymentPartRow(key.channel_id, key.htlc_id, part.payment_hash, part.part_id)
        self._journal.write(PARTS.put, *row)

    def _is_busy(self, channel_id: ChannelId | None, amount_msat: int) -> bool:
        """Whether a channel that has refused an HTLC may take it once it is back, or its other HTLCs are gone."""
        record = None if channel_id is None else self._channels.by_id.get(channel_id)
        if record is None:
            return False
        availability = self._channels.availability(record)
        if availability is not Availability.USABLE:
            return availability is Availability.BACK_SOON
        channel = record.channel
        is_full = spendable_msat(channel, self._channels.policy) < amount_msat
        return bool(channel.offered) and (is_full or channel.remote_view.dust_msat > 0)


def _wants_routes(payment: send.OutgoingPayment) -> bool:
    return payment.phase is send.OutgoingPhase.RUNNING and not payment.giving_up


def _is_outdated(request: send.FindRoutes, payment: send.OutgoingPayment) -> bool:
    """Whether a part has failed since the request, which changes the amount and what to avoid."""
    return len(request.pending) != len(payment.parts)


def _check_not_settled(payment: send.OutgoingPayment | None) -> None:
    if payment is not None and payment.phase is send.OutgoingPhase.SETTLED:
        raise AlreadyDone(
            f"payment {payment.payment_hash.hex()} is paid already; `payment` returns its preimage",
            error_code=ErrorCode.ALREADY_PAID,
        )


def _finish(done: asyncio.Future[PaymentSendResult], result: PaymentSendResult) -> None:
    if not done.done():
        done.set_result(result)
