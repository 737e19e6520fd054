"""Where HTLCs of all channels meet: forwards, payments to us, parts of our own payments.

Everything here happens between two transactions of the journal, so a forward's tie is stored in the transaction that
adds the downstream HTLC, and a preimage in the one that settles upstream.
"""

from collections.abc import Callable, Collection, Sequence
from functools import cached_property, partial
from typing import Protocol, assert_never

import msgspec

from node.backend.books import htlc_events
from node.backend.books.books import Books
from node.backend.channels.channels import Channels, Record
from node.backend.relay.circuits import Ties
from node.backend.relay.replay_log import ReplayLog
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import FORWARDED_IN_ORDER, LAST, Page
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.deadlines import LAST_FAILURE_BLOCKS, STUCK_FAILURE_BLOCKS
from node.channel.model import (
    ENDED,
    SAT,
    UPDATING,
    Channel,
    Failed,
    Fulfilled,
    Htlc,
    Link,
    Malformed,
    Phase,
    State,
)
from node.payment import forward, relay
from node.payment.htlc import FailHtlc, HtlcKey, SettleHtlc
from node.runtime import logs
from node.wire.bolt4 import Failure, HopPayload, TemporaryChannelFailure
from node.wire.ids import ChannelId, NodeId

INTERNAL = 0  # the command id of what nobody waits for
FAILED_BEYOND = "beyond"  # for the books: at the next node or after it; only the payer can read why
# What a peer has to have brought us, for each HTLC that it has with us, to be given what is kept from strangers: two
# ordinary forwards. After a start the newest ones count, which are read in a few ms.
EARNED_MSAT, MAX_REMEMBERED = 2_000, 10_000
MAX_WAITING = 1_000  # forwards to peers that are away for a moment: more than that is no moment's work

log = logs.get("htlc")


class Payee(Protocol):
    """Takes HTLCs whose onion ends here."""

    def part_arrived(self, htlc: relay.IncomingHtlc, final: relay.Final) -> None: ...
    def holds(self, htlc: relay.IncomingHtlc) -> bool: ...
    def part_removed(self, record: Record, key: HtlcKey) -> None: ...
    def follow_claims(self, record: Record) -> None: ...


class Payer(Protocol):
    """Owns HTLCs that are parts of our own payments."""

    def part_fulfilled(self, key: HtlcKey, preimage: bytes) -> bool: ...
    def closed_part_fulfilled(self, key: HtlcKey, preimage: bytes, lost: Callable[[], None]) -> None: ...
    def part_failed(
        self, key: HtlcKey, effect: fx.HtlcFailed | fx.HtlcMalformed | fx.HtlcDropped
    ) -> bool: ...
    def is_astray(self, payment_hash: bytes, channel_id: ChannelId) -> bool:
        """Whether it is a payment of ours to ourselves that was to come back by another channel."""
        ...

    def pays_us(self, payment_hash: bytes) -> bool:
        """Whether a payment of ours to ourselves is under way with this hash."""
        ...


class ChainView(Protocol):
    """How far our knowledge of the chain can be trusted."""

    @property
    def missed_blocks(self) -> int:
        """By how much the real height may be above ours."""
        ...

    def htlc_refusal(self, channel_id: ChannelId, *, is_final: bool = False) -> str | None: ...


# Whoever wants to decide about a forward first; whether it waits for that now.
Intercept = Callable[[Record, fx.HtlcReady, relay.IncomingHtlc, relay.Opened], bool]


class Htlcs:
    def __init__(
        self,
        channels: Channels,
        journal: Journal,
        books: Books,
        node_secret: bytes,
        lookup: relay.Lookup,
        is_expected: Callable[[NodeId], bool],
        chain: Callable[[], ChainView],
        payee: Callable[[], Payee],
        payer: Callable[[], Payer],
    ) -> None:
        """`is_expected`: whether a peer that is away will be back at once. `chain`, `payee` and `payer`
        are asked for once there is an HTLC for them.
        """
        self._channels = channels
        self._journal = journal
        self._books = books
        self._events = books.events
        self._node_secret = node_secret
        self._lookup = lookup
        self._ties = Ties(journal)
        self.replay_log = ReplayLog(journal)
        # for a peer that is expected back
        self._waiting: dict[HtlcKey, tuple[Record, fx.HtlcReady, relay.Opened]] = {}
        # received before our start, until the peer has confirmed that they are still there
        self._unconfirmed: dict[Record, list[tuple[fx.HtlcReady, relay.Opened | None]]] = {}
        self._taken: dict[Record, list[int]] = {}  # forwarded in the transaction that is being filled
        self.intercept: Intercept | None = None
        self._is_expected = is_expected
        self._payee = payee
        self._payer = payer
        self.height = 0
        self._chain = chain
        self.resting = False  # the backend stops: nothing new is begun
        journal.before_commit(self._forget_onions)

    @cached_property
    def payee(self) -> Payee:
        return self._payee()

    @cached_property
    def payer(self) -> Payer:
        return self._payer()

    @property
    def pending_forwards(self) -> int:
        return len(self._ties)

    def tied_to(self, key: HtlcKey) -> HtlcKey | None:
        """The other HTLC of a forward."""
        if key.offered:
            tie = self._ties.get(key)
            return None if tie is None else tie.upstream
        return self._ties.downstream(key)

    @property
    def late_height(self) -> int:
        """The chain's, as late as it may be: for what must not come too late."""
        return self.height + self._chain().missed_blocks

    def load(self, store: Store) -> None:
        self._ties.load(store)
        self.replay_log.load(store, self._channels.by_id.values())
        for key, tie in self._ties:
            self._ties.replace(key, self._as_decided(tie))
        named = {record.channel.short_channel_id: record for record in self._channels.by_id.values()}
        for ended in FORWARDED_IN_ORDER.read(store, Page(None, LAST, MAX_REMEMBERED)):
            if (upstream := named.get(ended.in_channel)) is not None:
                upstream.earned_msat += ended.in_msat - ended.out_msat

    def _as_decided(self, tie: forward.Forward) -> forward.Forward:
        """What became of it is stored upstream alone, once it is known there."""
        htlc = self._received(tie.upstream)
        match None if htlc is None else htlc.resolution:
            case Fulfilled(preimage):
                return msgspec.structs.replace(tie, preimage=preimage)
            case Failed() | Malformed():
                return msgspec.structs.replace(tie, failed=True)
            case None:
                return tie
            case _ as never:
                assert_never(never)

    def resume(self) -> None:
        """After the channels have resumed: a preimage that did not make it upstream does so now."""
        for _, tie in self._ties:
            record = self._channels.by_id.get(tie.upstream.channel_id)
            if tie.preimage is not None and record is not None:
                self._channels.apply_all([record], ev.Fulfill(tie.upstream.htlc_id, tie.preimage))
        for record in self._channels.closing.values():  # a kill may have cut a payment's correction short
            for htlc_id in record.channel.given_up:
                htlc = record.channel.offered.get(htlc_id)
                if htlc is not None and isinstance(htlc.resolution, Fulfilled):
                    key = HtlcKey(record.channel.channel_id, True, htlc_id)
                    self.payer.closed_part_fulfilled(key, htlc.resolution.preimage, lambda: None)

    def reach(self, height: int) -> None:
        """A new height; its block has not been read yet."""
        self.height = height
        self.replay_log.expire(height)

    def caught_up(self, unread: Collection[object]) -> None:
        """Every block up to `height` has been read for closes and preimages, except for the channels in `unread`."""
        self._fail_stuck_forwards(unread)
        for record in list(self._channels.closing.values()):
            self.payee.follow_claims(record)

    def _fail_stuck_forwards(self, unread: Collection[object]) -> None:
        """What hangs downstream must not have our channel upstream closed as well."""
        height = self.height
        for key, tie in self._ties:
            if height < tie.cltv_expiry_in - LAST_FAILURE_BLOCKS or tie.preimage is not None or tie.failed:
                continue
            if key.channel_id in unread:  # a block that bitcoind did not serve may hold the preimage
                continue
            is_late = height >= tie.cltv_expiry_in - STUCK_FAILURE_BLOCKS
            is_left = self._is_open(key.channel_id)  # to a silent peer's return
            is_stuck = self._has_ended(key.channel_id) or self._is_unsigned(key)
            if is_left or (is_late and self._is_open(tie.upstream.channel_id) and is_stuck):
                self._advance(key, tie, forward.Abandoned())

    def _is_unsigned(self, key: HtlcKey) -> bool:
        channel = self.channel_of(key)
        htlc = None if channel is None else channel.offered.get(key.htlc_id)
        return htlc is not None and htlc.state is State.ADD_SENT

    def _has_ended(self, channel_id: ChannelId) -> bool:
        record = self._channels.by_id.get(channel_id)
        return record is None or record.channel.phase in ENDED or record.channel.unproven

    def _is_open(self, channel_id: ChannelId) -> bool:
        """Whether a channel goes on; of one that ended, the chain decides."""
        record = self._channels.by_id.get(channel_id)
        return record is not None and record.channel.phase in UPDATING and not record.channel.is_doubted

    # of received HTLCs

    def htlc_ready(self, record: Record, effect: fx.HtlcReady, seen: relay.Opened | None = None) -> None:
        """`seen`: its onion, where it has waited for a peer, or for somebody who has let it go on."""
        if self.resting or record.channel.phase in ENDED:
            return  # the next life asks about it again; what a closed channel holds pays for nothing any more
        htlc = _incoming(record, effect.htlc)
        if self._ties.downstream(htlc.key) is not None:
            return  # forwarded before: whatever asks again, it is not paid twice
        if record.channel.unproven:  # not even an interceptor is asked: it may pay for the preimage
            self._unconfirmed.setdefault(record, []).append((effect, seen))
            return
        opened = seen or relay.peel(htlc, self._node_secret)
        if isinstance(opened, relay.FailMalformed):
            self._answer(
                htlc.key, ev.FailMalformed(htlc.key.htlc_id, opened.sha256_of_onion, opened.failure_code)
            )
            return
        if isinstance(opened, relay.Opened) and seen is None:
            opened = self.replay_log.screen(htlc, opened, self.height)
        must_fail = effect.htlc.must_fail or not record.channel.is_backed
        if isinstance(opened, relay.Opened) and (must_fail or self._is_unsafe(htlc, opened)):
            opened = relay.refuse(opened)
        if isinstance(opened, relay.Fail):
            self.fail(FailHtlc(htlc.key, opened.reason))
            return
        if self.intercept is not None and seen is None and self.intercept(record, effect, htlc, opened):
            return
        if record.channel.is_unconfirmed:  # in a machine snapshot it may have been failed back long ago
            self._unconfirmed.setdefault(record, []).append((effect, seen))
            return
        decision = relay.decide(htlc, opened, self.late_height, self._lookup)
        match decision:
            case relay.Forward():
                self._forward(htlc, decision)
            case relay.Final():
                self.payee.part_arrived(htlc, decision)
            case relay.Fail(_, TemporaryChannelFailure()) if self._can_wait(opened, htlc.key.channel_id):
                self._waiting[htlc.key] = (record, effect, opened)
            case relay.Fail(reason, failure):
                log.debug("not_forwarded", payment_hash=htlc.payment_hash, failure=failure.name)
                if opened.next_onion is not None:
                    self._refused(htlc, opened.payload, failure)
                self.fail(FailHtlc(htlc.key, reason))
            case _:
                assert_never(decision)

    def _can_wait(self, opened: relay.Opened, came_by: ChannelId) -> bool:
        """Whether the next peer lost its session a moment ago. To fail at once would have the payer avoid us for long."""
        scid = opened.payload.short_channel_id
        if scid is None or len(self._waiting) >= MAX_WAITING:
            return False
        records = (self._channels.by_id[channel.channel_id] for channel in self._lookup(scid, came_by))
        return any(
            record.channel.phase is Phase.NORMAL
            and record.channel.link is not Link.ONLINE
            and self._is_expected(record.node_id)
            for record in records
        )

    def usable(self, record: Record) -> None:
        """A peer is back: what waited for it, or for another, is decided anew."""
        self._decide_confirmed(record)
        self._decide_waiting()

    def sweep(self) -> None:
        """Now and then: a peer that did not come back is waited for no longer."""
        for record in list(self._unconfirmed):
            self._decide_confirmed(record)
        self._decide_waiting()

    def _decide_confirmed(self, record: Record) -> None:
        if record.channel.is_unconfirmed and record.channel.phase not in ENDED:
            return
        for effect, seen in self._unconfirmed.pop(record, ()):
            htlc = record.channel.received.get(effect.htlc.id)
            if htlc is not None and htlc.resolution is None:
                self.htlc_ready(record, effect, seen)

    def _decide_waiting(self) -> None:
        waiting, self._waiting = self._waiting, {}
        for key, (record, effect, opened) in waiting.items():
            htlc = record.channel.received.get(key.htlc_id)
            # what the channel's end has settled meanwhile must not go on to anybody
            if htlc is not None and htlc.resolution is None and record.channel.phase in UPDATING:
                self.htlc_ready(record, effect, opened)

    def _is_unsafe(self, htlc: relay.IncomingHtlc, opened: relay.Opened) -> bool:
        """Whether taking it would rest on a view of the chain that is out of date."""
        is_final = opened.next_onion is None
        if self._chain().htlc_refusal(htlc.key.channel_id, is_final=is_final) is None:
            return False
        return not (is_final and self.payee.holds(htlc))  # accepted before a restart

    def htlc_settled(self, record: Record, effect: fx.HtlcSettled) -> None:
        """Upstream is irrevocably done: the tie has served."""
        key = HtlcKey(record.channel.channel_id, False, effect.htlc_id)
        self._ties.end(key)
        if self._events.has_htlc_readers:
            self._events.tell(
                "htlc", htlc_events.of_removed(key, effect.fulfilled, record.channel.phase in ENDED)
            )
        self.payee.part_removed(record, key)

    def is_claimable(self, key: HtlcKey) -> bool:
        """Whether a received HTLC is still there, in a channel whose peer can be asked for it."""
        record = self._channels.by_id.get(key.channel_id)
        return (
            record is not None
            and record.channel.phase not in ENDED
            and record.channel.spent is None
            and not record.channel.unproven
            and key.htlc_id in record.channel.received
        )

    def channel_of(self, key: HtlcKey) -> Channel | None:
        """None once it is history."""
        record = self._channels.by_id.get(key.channel_id)
        return None if record is None else record.channel

    def settle(self, effect: SettleHtlc) -> None:
        """Claim a received HTLC, connected or not."""
        self._answer(effect.key, ev.Fulfill(effect.key.htlc_id, effect.preimage, effect.is_short_keysend))

    def fail(self, effect: FailHtlc) -> None:
        self._answer(effect.key, ev.Fail(effect.key.htlc_id, effect.reason))

    def _answer(self, key: HtlcKey, event: ev.Fulfill | ev.Fail | ev.FailMalformed) -> None:
        record = self._channels.by_id.get(key.channel_id)
        if record is None:  # the channel is history, and with it the HTLC
            return
        self._channels.apply(record, event)
        if isinstance(event, ev.Fulfill) and record.channel.phase in ENDED:
            self._channels.delivery.claimable()

    # of offered HTLCs

    def offer(self, channel_id: ChannelId, event: ev.Add) -> HtlcKey | str:
        """Add an HTLC; its key, or why the channel does not take it."""
        record = self._channels.by_id.get(channel_id)
        if record is None:
            return "no such channel"
        if (refusal := self._chain().htlc_refusal(channel_id)) is not None:
            return refusal
        for effect in self._channels.apply(record, event):
            if isinstance(effect, fx.Reply) and effect.command_id == event.command_id:
                if effect.error is not None:
                    return effect.error
                assert isinstance(effect.value, int)
                return HtlcKey(channel_id, True, effect.value)
        raise AssertionError("a channel answers every Add")

    def htlc_fulfilled(self, record: Record, effect: fx.HtlcFulfilled) -> None:
        key = HtlcKey(record.channel.channel_id, True, effect.htlc_id)
        tie = self._ties.get(key)
        if tie is None:
            if self.payer.part_fulfilled(key, effect.preimage):
                return
            if effect.htlc_id in record.channel.given_up:
                self.payer.closed_part_fulfilled(key, effect.preimage, partial(self._lose, record, effect))
            else:
                self._lose(record, effect)
                self._end_abuse(record, effect)
            return
        if tie.failed:
            self._end_abuse(record, effect)
        elif tie.preimage is None:
            self._books.forwarded(
                *self._ends(tie), tie.amount_in_msat, tie.amount_out_msat, tie.begun_s, _ids(tie)
            )
            self._earn(tie)
            if self._events.has_htlc_readers:
                settled = msgspec.structs.replace(tie, preimage=effect.preimage)
                self._events.tell("htlc", htlc_events.of_forward("settled", settled))
        try:
            self._advance(key, tie, forward.Fulfilled(effect.preimage))
        finally:
            # The upstream HTLC has the preimage in this very transaction; where it has not, the tie keeps it.
            if not self._is_claimed(tie.upstream):
                self._ties.write(key, msgspec.structs.replace(tie, preimage=effect.preimage))
        if tie.failed and not self._is_claimed(tie.upstream):
            self._lose(record, effect)

    def _earn(self, tie: forward.Forward) -> None:
        upstream = self._channels.by_id.get(tie.upstream.channel_id)
        if upstream is not None:
            upstream.earned_msat += tie.fee_msat

    def _is_claimed(self, upstream: HtlcKey) -> bool:
        """Whether the failure had not left yet, and the preimage goes instead."""
        htlc = self._received(upstream)
        return htlc is not None and isinstance(htlc.resolution, Fulfilled)

    def _received(self, key: HtlcKey) -> Htlc | None:
        record = self._channels.by_id.get(key.channel_id)
        return None if record is None else record.channel.received.get(key.htlc_id)

    def _lose(self, record: Record, effect: fx.HtlcFulfilled) -> None:
        """What was given up upstream is taken all the same."""
        htlc = record.channel.offered.get(effect.htlc_id)
        sat = 0 if htlc is None else htlc.amount_msat // SAT
        self._books.totals.add(lost_sat=sat)
        log.error("money_lost", channel=record.channel.channel_id.hex(), htlc_id=effect.htlc_id, sat=sat)

    def _end_abuse(self, record: Record, effect: fx.HtlcFulfilled) -> None:
        """The peer took what was given up as too small to close for: that happens once."""
        if self._is_open(record.channel.channel_id):
            reason = f"HTLC {effect.htlc_id} was fulfilled long after its expiry"
            self._channels.apply(record, ev.ForceClose(INTERNAL, reason))

    def htlc_failed(self, record: Record, effect: fx.HtlcFailed | fx.HtlcMalformed | fx.HtlcDropped) -> None:
        key = HtlcKey(record.channel.channel_id, True, effect.htlc_id)
        tie = self._ties.get(key)
        if record.channel.is_stale and (tie is None or not self._is_open(tie.upstream.channel_id)):
            # it may have been fulfilled after the copy was made: a payment stays pending
            log.warning("htlc_outcome_unknown", channel=key.channel_id.hex(), htlc_id=key.htlc_id)
            return
        if tie is None:
            self.payer.part_failed(key, effect)
            return
        log.debug("failed", payment_hash=tie.payment_hash, channel=key.channel_id)
        match effect:
            case fx.HtlcFailed(_, reason):
                self._advance(key, tie, forward.Failed(reason))
            case fx.HtlcMalformed(_, digest, code):
                self._advance(key, tie, forward.Malformed(digest, code))
            case fx.HtlcDropped():
                # The id will be used again: the tie must not be found under it.
                self._advance(key, tie, forward.NotOffered())
                self._ties.end(tie.upstream)
            case _:
                assert_never(effect)

    # forwards

    def _forward(self, htlc: relay.IncomingHtlc, decision: relay.Forward) -> None:
        tie = forward.Forward(
            upstream=htlc.key,
            shared_secret=decision.shared_secret,
            payment_hash=htlc.payment_hash,
            amount_in_msat=htlc.amount_msat,
            amount_out_msat=decision.amount_msat,
            cltv_expiry_in=htlc.cltv_expiry,
            cltv_expiry_out=decision.cltv_expiry,
            begun_s=self._books.now(),
        )
        add = ev.Add(
            INTERNAL, decision.amount_msat, htlc.payment_hash, decision.cltv_expiry, decision.next_onion
        )
        downstream = self.offer(decision.channel_id, add)
        if isinstance(downstream, str):
            log.debug("not_offered", payment_hash=htlc.payment_hash, reason=downstream)
            self._ended(tie, TemporaryChannelFailure.name, decision.channel_id)
            for effect in forward.step(tie, forward.NotOffered())[1]:
                self._do(effect)
            return
        tie, _ = forward.step(tie, forward.Offered(downstream))
        self._ties.tie(downstream, tie)
        if self._events.has_htlc_readers:
            self._events.tell("htlc", htlc_events.of_forward("offered", tie))
        log.debug("forwarded", payment_hash=htlc.payment_hash, channel=decision.channel_id)
        upstream = self._channels.by_id[htlc.key.channel_id]
        self._journal.store(upstream)  # now: `Checkpoints` looks before its onions go
        self._taken.setdefault(upstream, []).append(htlc.key.htlc_id)

    def _forget_onions(self) -> None:
        """Of what has its tie in the transaction that is about to be closed: one step for a channel's whole batch."""
        taken, self._taken = self._taken, {}
        for record, htlc_ids in taken.items():
            self._channels.apply_all([record], ev.Taken(tuple(htlc_ids)))

    def _advance(self, key: HtlcKey, tie: forward.Forward, event: forward.Event) -> None:
        after, effects = forward.step(tie, event)
        self._ties.replace(key, after)
        if after.failed and not tie.failed:
            is_ours = isinstance(event, forward.NotOffered | forward.Abandoned)
            self._ended(tie, TemporaryChannelFailure.name if is_ours else FAILED_BEYOND)
        if isinstance(event, forward.Abandoned):
            # the HTLC is still there: should it be taken, that is no forward any more
            self._ties.write(key, after)
        for effect in effects:
            self._do(effect)

    def _do(self, effect: forward.Effect) -> None:
        match effect:
            case SettleHtlc():
                self.settle(effect)
            case FailHtlc():
                self.fail(effect)
            case _:
                assert_never(effect)

    # the books

    def _refused(self, htlc: relay.IncomingHtlc, payload: HopPayload, failure: Failure) -> None:
        """What the payer asked for and did not get."""
        named: Sequence[relay.OutgoingChannel] = ()
        if payload.short_channel_id is not None:
            named = self._lookup(payload.short_channel_id, htlc.key.channel_id)
        out_channel = self._named(named[0].channel_id) if named else 0
        ends = self._named(htlc.key.channel_id), out_channel
        amounts = htlc.amount_msat, min(payload.amt_to_forward or 0, htlc.amount_msat)
        self._books.not_forwarded(*ends, *amounts, self._books.now(), failure.name, (htlc.key.htlc_id, -1))
        if self._events.has_htlc_readers:
            self._events.tell("htlc", htlc_events.of_refused_forward(htlc, payload, failure, named))

    def _ended(self, tie: forward.Forward, failure: str, channel_id: ChannelId | None = None) -> None:
        ends = self._ends(tie, channel_id)
        self._books.not_forwarded(
            *ends, tie.amount_in_msat, tie.amount_out_msat, tie.begun_s, failure, _ids(tie)
        )
        if self._events.has_htlc_readers:
            change: htlc_events.Change = "failed" if failure == FAILED_BEYOND else "refused"
            self._events.tell("htlc", htlc_events.of_forward(change, tie, channel_id))

    def _ends(self, tie: forward.Forward, channel_id: ChannelId | None = None) -> tuple[int, int]:
        if tie.downstream is not None:
            channel_id = tie.downstream.channel_id
        return self._named(tie.upstream.channel_id), self._named(channel_id)

    def _named(self, channel_id: ChannelId | None) -> int:
        record = None if channel_id is None else self._channels.by_id.get(channel_id)
        return 0 if record is None else record.channel.short_channel_id or 0


def _ids(tie: forward.Forward) -> tuple[int, int]:
    return tie.upstream.htlc_id, -1 if tie.downstream is None else tie.downstream.htlc_id


def _incoming(record: Record, htlc: Htlc) -> relay.IncomingHtlc:
    return relay.IncomingHtlc(
        key=HtlcKey(record.channel.channel_id, False, htlc.id),
        amount_msat=htlc.amount_msat,
        payment_hash=htlc.payment_hash,
        cltv_expiry=htlc.cltv_expiry,
        onion=htlc.onion,
        path_key=htlc.path_key,
        has_earned=record.earned_msat >= EARNED_MSAT * record.channel.local_view.received_count,
    )
