"""The HTLC switch: routes each HTLC to a forward, an incoming payment or an outgoing payment."""

from collections.abc import Callable, Collection, Iterator
from functools import partial
from typing import Protocol, assert_never

from msgspec.structs import replace

from node.backend.books.books import Accounting
from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.backend.relay.answers import HtlcResponder
from node.backend.relay.channel_htlcs import ChainView, ChannelHtlcs
from node.backend.relay.circuits import CircuitMap
from node.backend.relay.forward_history import EARNED_MSAT, ForwardHistory
from node.backend.relay.forwards import Forwarder
from node.backend.relay.peeler import BatchOnionPeeler
from node.backend.relay.replay_log import ReplayLog
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.deadlines import DOUBT_BLOCKS
from node.channel.model import (
    ENDED,
    UPDATING,
    ChannelLifecycle,
    FulfillResolution,
    Htlc,
    PeerConnectivity,
)
from node.channel.step import unprocessed_htlcs
from node.payment import htlc_events, relay
from node.payment.htlc import FailHtlc, HtlcKey, SettleHtlc, fail_htlc
from node.runtime import logs
from node.wire.bolt2 import ACCOUNTABLE
from node.wire.bolt4 import FailureMessage, TemporaryChannelFailure
from node.wire.ids import ChannelId, NodeId

MAX_WAITING = 1_000  # forwards that wait for a peer that has just disconnected, or for a quiescent channel

log = logs.get("htlc")


class IncomingPaymentHandler(Protocol):
    """Handles HTLCs for which we are the final hop."""

    def part_arrived(self, htlc: relay.IncomingHtlc, final: relay.FinalHopDecision) -> None: ...
    def holds(self, htlc: relay.IncomingHtlc) -> bool: ...
    def part_removed(self, record: ChannelRecord, key: HtlcKey) -> None: ...
    def follow_claims(self, record: ChannelRecord) -> None: ...


class OutgoingPaymentHandler(Protocol):
    """Owns HTLCs that are parts of our own payments."""

    def part_fulfilled(
        self, key: HtlcKey, preimage: bytes, attribution: bytes | None = None, payload: bytes | None = None
    ) -> bool: ...
    def closed_part_fulfilled(self, key: HtlcKey, preimage: bytes, lost: Callable[[], None]) -> None: ...
    def part_failed(
        self, key: HtlcKey, effect: fx.HtlcFailed | fx.HtlcMalformed | fx.HtlcDropped
    ) -> bool: ...
    def is_wrong_return_channel(self, payment_hash: bytes, channel_id: ChannelId) -> bool:
        """Whether this is a circular payment of ours that should have returned over another channel."""
        ...

    def is_circular(self, payment_hash: bytes) -> bool:
        """Whether a circular payment of ours with this hash is in flight."""
        ...


class LspHooks(Protocol):
    """Lets the LSP take over HTLCs, to open a channel for them or to wait for an offline wallet."""

    def takes(
        self,
        record: ChannelRecord,
        effect: fx.HtlcLockedIn,
        htlc: relay.IncomingHtlc,
        opened: relay.DecodedOnion,
        failure: FailureMessage,
    ) -> bool:
        """Whether the LSP takes over an HTLC that would otherwise fail."""
        ...

    def diverts(
        self,
        record: ChannelRecord,
        effect: fx.HtlcLockedIn,
        htlc: relay.IncomingHtlc,
        opened: relay.DecodedOnion,
        decision: relay.ForwardDecision,
    ) -> bool:
        """Whether the LSP takes over an HTLC that would otherwise be forwarded."""
        ...

    def is_reserved(self, channel_id: ChannelId) -> bool:
        """Whether only the LSP may add HTLCs to this channel."""
        ...

    def usable(self, record: ChannelRecord) -> None: ...


# The HTLC interceptor. Returns whether it holds the forward.
Intercept = Callable[[ChannelRecord, fx.HtlcLockedIn, relay.IncomingHtlc, relay.DecodedOnion], bool]


class HtlcSwitch:
    payee: IncomingPaymentHandler
    payer: OutgoingPaymentHandler
    provider: LspHooks

    def __init__(
        self,
        channels: ChannelRegistry,
        journal: Journal,
        books: Accounting,
        node_secret: bytes,
        lookup: relay.Lookup,
        is_expected: Callable[[NodeId], bool],
        chain: ChainView,
        circuits: CircuitMap,
    ) -> None:
        """`is_expected` tells whether a peer has just disconnected, so that its channels should be back at once."""
        self._channels = channels
        self._events = books.events
        self._peeler = BatchOnionPeeler(node_secret, _incoming)
        self._lookup = lookup
        self._htlcs = htlcs = ChannelHtlcs(channels, chain)
        self._answers = answers = HtlcResponder(htlcs, books.now, node_secret)
        self.settle, self.fail = answers.settle, answers.fail
        self.channel_of, self.is_claimable = htlcs.channel_of, htlcs.is_claimable
        self.limit = htlcs.limit
        self._history = ForwardHistory(channels, books, lookup)
        self.forwards = Forwarder(channels, journal, books, htlcs, answers, self._history, circuits)
        self.circuits, self.paired_htlc = circuits, circuits.paired_htlc
        self.replay_log = ReplayLog(journal)
        # forwards that wait for their next peer to reconnect
        self._waiting: dict[HtlcKey, tuple[ChannelRecord, fx.HtlcLockedIn, relay.DecodedOnion]] = {}
        # received before the restart; they wait for the peer's channel_reestablish
        self._unconfirmed: dict[ChannelRecord, list[tuple[fx.HtlcLockedIn, relay.DecodedOnion | None]]] = {}
        self.intercept: Intercept | None = None
        self.intercepted: Collection[HtlcKey] = ()
        self.refuses_new = False  # in maintenance
        self._is_expected = is_expected
        self.height = self._start_height = 0
        self._chain = chain
        self.resting = False  # the backend is stopping: received HTLCs are not processed

    def set_handlers(
        self, payee: IncomingPaymentHandler, payer: OutgoingPaymentHandler, provider: LspHooks
    ) -> None:
        self.payee, self.payer, self.provider = payee, payer, provider

    @property
    def pending_forwards(self) -> int:
        return len(self.circuits)

    @property
    def waiting_for_peer(self) -> Collection[HtlcKey]:
        """Received HTLCs whose next peer is expected back."""
        return self._waiting.keys()

    @property
    def waiting_for_reestablish(self) -> Collection[HtlcKey]:
        return {
            HtlcKey(record.channel.channel_id, False, effect.htlc.id)
            for record, waiting in self._unconfirmed.items()
            for effect, _ in waiting
        }

    @property
    def delayed_failures(self) -> Collection[HtlcKey]:
        return self._answers.delayed

    @property
    def late_height(self) -> int:
        """The highest that the chain's real height may be, for checks of deadlines."""
        return self.height + self._chain.missed_blocks

    def load(self, store: Store) -> None:
        self._answers.load(record.channel for record in self._channels.by_id.values())
        self.forwards.load(store)
        self.replay_log.load(store, self._channels.by_id.values())
        self._history.load(store)

    def resume(self) -> None:
        """Replay stored preimages after a restart. Call it after the channels have resumed."""
        self._start_height = self.height
        self.forwards.resume()
        for record in self._channels.closing.values():  # a crash may have interrupted a payment's correction
            for htlc_id in record.channel.given_up:
                htlc = record.channel.offered.get(htlc_id)
                if htlc is not None and isinstance(htlc.resolution, FulfillResolution):
                    key = HtlcKey(record.channel.channel_id, True, htlc_id)
                    self.payer.closed_part_fulfilled(key, htlc.resolution.preimage, lambda: None)

    def undecided_htlcs(self) -> Iterator[tuple[HtlcKey, Htlc]]:
        """The received HTLCs that a start processes again."""
        for channel_id, record in self._channels.by_id.items():
            for effect in unprocessed_htlcs(record.channel):
                yield HtlcKey(channel_id, False, effect.htlc.id), effect.htlc

    def reopen(
        self, key: HtlcKey
    ) -> tuple[ChannelRecord, fx.HtlcLockedIn, relay.IncomingHtlc, relay.DecodedOnion] | None:
        """At a start, decode an HTLC that was accepted before. None if it is decided, or may be in a newer database."""
        pending = self._htlcs.received(key)
        if pending is None or pending.resolution is not None or not pending.onion:
            return None
        record = self._channels.by_id[key.channel_id]
        htlc = _incoming(record, pending)
        opened = self._peeler.peel(record, htlc)
        if record.channel.is_stale or not isinstance(opened, relay.DecodedOnion):
            return None
        opened = self._admit(htlc, opened)
        return (
            (record, fx.HtlcLockedIn(pending), htlc, opened)
            if isinstance(opened, relay.DecodedOnion)
            else None
        )

    def replay_settlement(self, effect: SettleHtlc) -> None:
        """As `settle`, at a start: an internal error is logged, and the node still starts."""
        if (record := self._channels.by_id.get(effect.key.channel_id)) is not None:
            event = ev.Fulfill(effect.key.htlc_id, effect.preimage, effect.is_short_keysend)
            self._channels.apply_all([record], event)

    def reach(self, height: int) -> None:
        """Record a new height, before its block is scanned."""
        self.height = height
        self.replay_log.expire(height)

    def caught_up(self, unread: Collection[object]) -> None:
        """Act once all blocks are scanned for closes and preimages, except for the channels in `unread`."""
        if 0 < self.height - self._start_height < DOUBT_BLOCKS:
            self._report_deadlines(unread)
        self.forwards.fail_stuck(self.height, unread)
        for record in list(self._channels.closing.values()):
            if record.channel.channel_id not in unread:
                self.payee.follow_claims(record)

    def _report_deadlines(self, unread: Collection[object]) -> None:
        """To the channels that still wait for channel_reestablish. They do not know when a forward expires upstream."""
        for record in list(self._channels.summary.with_htlcs):
            ch, channel_id = record.channel, record.channel.channel_id
            if (ch.offered or ch.received) and ch.is_broadcast_unsafe and channel_id not in unread:
                circuits = (self.circuits.get(HtlcKey(channel_id, True, htlc_id)) for htlc_id in ch.offered)
                heights = [each.cltv_expiry_in for each in circuits if each and each.preimage is None]
                heights += [
                    h.cltv_expiry for h in ch.received.values() if isinstance(h.resolution, FulfillResolution)
                ]
                self._channels.apply_all([record], ev.ClaimDeadlines(tuple(heights)))

    # received HTLCs

    def htlc_ready(
        self, record: ChannelRecord, effect: fx.HtlcLockedIn, seen: relay.DecodedOnion | None = None
    ) -> None:
        """Process a received HTLC that is irrevocably committed. The order of these checks protects funds.

        `seen` is its decoded onion, if it has been waiting for a peer or was held and released.
        """
        if self.resting or record.channel.phase in ENDED:
            return  # it is processed again after the restart; a closed channel's HTLCs pay for nothing
        htlc = _incoming(record, effect.htlc)
        if self.circuits.downstream(htlc.key) is not None or htlc.key in self.intercepted:
            return  # already forwarded or held: never pay twice
        if record.channel.restart.is_old_copy:  # not even an interceptor is asked: it may pay
            self._unconfirmed.setdefault(record, []).append((effect, seen))
            return
        opened = self._open_or_fail(record, effect, htlc, seen)
        if opened is None:
            return
        if self.intercept is not None and seen is None and self.intercept(record, effect, htlc, opened):
            return
        if record.channel.awaits_reestablish:  # in a machine snapshot it may have been failed back long ago
            self._unconfirmed.setdefault(record, []).append((effect, seen))
            return
        self._route(record, effect, htlc, opened)

    def _open_or_fail(
        self,
        record: ChannelRecord,
        effect: fx.HtlcLockedIn,
        htlc: relay.IncomingHtlc,
        seen: relay.DecodedOnion | None,
    ) -> relay.DecodedOnion | None:
        """Decode the onion, or fail the HTLC and return None if it is malformed, replayed or unsafe."""
        opened = seen or self._peeler.peel(record, htlc)
        if isinstance(opened, relay.FailMalformedDecision):
            self._htlcs.answer(
                htlc.key, ev.FailMalformed(htlc.key.htlc_id, opened.sha256_of_onion, opened.failure_code)
            )
            return None
        if seen is None:
            opened = self._admit(htlc, opened)
        must_fail = effect.htlc.must_fail or not record.channel.has_live_funding
        must_fail |= self.refuses_new and seen is None and not self.payee.holds(htlc)
        if isinstance(opened, relay.DecodedOnion) and (must_fail or self._is_unsafe(htlc, opened)):
            opened = relay.refuse(opened)
        if isinstance(opened, relay.FailDecision):
            self.fail(FailHtlc(htlc.key, opened.reason))
            return None
        return opened

    def _route(
        self,
        record: ChannelRecord,
        effect: fx.HtlcLockedIn,
        htlc: relay.IncomingHtlc,
        opened: relay.DecodedOnion,
    ) -> None:
        """Forward it, receive it, hold it or fail it."""
        decision = relay.decide(htlc, opened, self.late_height, self._lookup)
        match decision:
            case relay.ForwardDecision():
                if not self.provider.diverts(record, effect, htlc, opened, decision):
                    self.forwards.begin(htlc, decision)
            case relay.FinalHopDecision() if not (self.payee.holds(htlc) or self.limit.admits(htlc.key)):
                self.fail(FailHtlc(htlc.key, relay.refuse(opened).reason))
            case relay.FinalHopDecision():
                self.payee.part_arrived(htlc, decision)
            case relay.FailDecision(_, why) if self.provider.takes(record, effect, htlc, opened, why):
                pass
            case relay.FailDecision(_, TemporaryChannelFailure()) if self._can_wait(
                opened, htlc.key.channel_id
            ) and self.limit.admits(htlc.key):
                self._waiting[htlc.key] = (record, effect, opened)
            case relay.FailDecision(reason, failure):
                log.debug("not_forwarded", payment_hash=htlc.payment_hash, failure=failure.name)
                if opened.next_onion is not None:
                    self._history.refused(htlc, opened.payload, failure)
                self.fail(FailHtlc(htlc.key, reason))
            case _:
                assert_never(decision)

    def _admit(
        self, htlc: relay.IncomingHtlc, opened: relay.DecodedOnion | relay.FailDecision
    ) -> relay.DecodedOnion | relay.FailDecision:
        """Record a peeled onion's shared secret, resolve a blinded next_node_id, and refuse a replay."""
        self._answers.arrived(htlc.key, opened.shared_secret, relay.blinded_onion_hash(htlc, opened))
        if isinstance(opened, relay.FailDecision):
            return opened
        if opened.blinded is not None and opened.blinded.next_node_id is not None:
            records = self._channels.of_peer(NodeId(opened.blinded.next_node_id))
            # any will do, since the others with that peer are tried too; 0 names none
            channels = (r.channel for r in records if r.channel.phase is ChannelLifecycle.NORMAL)
            alias = next(
                (each.alias for each in channels if not self.provider.is_reserved(each.channel_id)), 0
            )
            opened = replace(opened, payload=replace(opened.payload, short_channel_id=alias))
        return self.replay_log.screen(htlc, opened, self.height)

    def refuse(self, htlc: relay.IncomingHtlc, opened: relay.DecodedOnion, failure: FailureMessage) -> None:
        """Fail a forward that the LSP took over."""
        self._history.refused(htlc, opened.payload, failure)
        self.fail(fail_htlc(htlc.key, opened.shared_secret, failure))

    def _can_wait(self, opened: relay.DecodedOnion, came_by: ChannelId) -> bool:
        """Whether the next peer has just disconnected, or is splicing. Failing at once would make the payer avoid us."""
        scid = opened.payload.short_channel_id
        if scid is None or len(self._waiting) >= MAX_WAITING:
            return False
        records = (self._channels.by_id[channel.channel_id] for channel in self._lookup(scid, came_by))
        return any(
            record.channel.phase is ChannelLifecycle.NORMAL
            and not record.channel.is_stalled
            and (
                record.channel.is_paused
                if record.channel.link is PeerConnectivity.ONLINE
                else self._is_expected(record.node_id)
            )
            for record in records
        )

    def usable(self, record: ChannelRecord) -> None:
        """Retry the HTLCs that waited for a peer to reconnect."""
        self._decide_confirmed(record)
        self._decide_waiting()
        self.provider.usable(record)

    def on_tick(self) -> None:
        """Periodically stop waiting for peers that did not reconnect."""
        self._answers.on_tick()
        for record in list(self._unconfirmed):
            self._decide_confirmed(record)
        self._decide_waiting()

    def _decide_confirmed(self, record: ChannelRecord) -> None:
        if record.channel.awaits_reestablish and record.channel.phase not in ENDED:
            return
        for effect, seen in self._unconfirmed.pop(record, ()):
            htlc = record.channel.received.get(effect.htlc.id)
            if htlc is not None and htlc.resolution is None:
                self.htlc_ready(record, effect, seen)

    def _decide_waiting(self) -> None:
        waiting, self._waiting = self._waiting, {}
        for key, (record, effect, opened) in waiting.items():
            htlc = record.channel.received.get(key.htlc_id)
            # an HTLC that was resolved meanwhile, or whose channel has closed, must not be forwarded
            if htlc is not None and htlc.resolution is None and record.channel.phase in UPDATING:
                self.htlc_ready(record, effect, opened)

    def _is_unsafe(self, htlc: relay.IncomingHtlc, opened: relay.DecodedOnion) -> bool:
        """Whether the chain checks refuse this HTLC, as when our view of the chain is out of date."""
        is_final = opened.next_onion is None
        if self._chain.htlc_refusal(htlc.key.channel_id, is_final=is_final) is None:
            return False
        return not (is_final and self.payee.holds(htlc))  # accepted before a restart

    def htlc_settled(self, record: ChannelRecord, effect: fx.ReceivedHtlcRemoved) -> None:
        """Delete the circuit of an incoming HTLC that is irrevocably removed."""
        key = HtlcKey(record.channel.channel_id, False, effect.htlc_id)
        self.forwards.end(key, is_fulfilled=effect.fulfilled)
        self._answers.forget(key)
        if self._events.has_htlc_readers:
            self._events.emit(
                "htlc", htlc_events.of_removed(key, effect.fulfilled, record.channel.phase in ENDED)
            )
        self.payee.part_removed(record, key)

    # offered HTLCs

    def offer(self, channel_id: ChannelId, event: ev.Add) -> HtlcKey | str:
        """Offer an HTLC of our own payment. Returns its key, or the reason why the channel refuses it."""
        if self.provider.is_reserved(channel_id):
            return "the channel is reserved for the payment of its opening fee"
        return self._htlcs.offer(channel_id, event)

    def htlc_fulfilled(self, record: ChannelRecord, effect: fx.HtlcFulfilled) -> None:
        key = HtlcKey(record.channel.channel_id, True, effect.htlc_id)
        circuit = self.circuits.get(key)
        if circuit is None:
            if self.payer.part_fulfilled(
                key, effect.preimage, effect.attribution, effect.fulfillment_payload
            ):
                return
            if effect.htlc_id in record.channel.given_up:
                self.payer.closed_part_fulfilled(
                    key, effect.preimage, partial(self.forwards.lose, record, effect)
                )
            else:
                self.forwards.lose(record, effect)
                self.forwards.close_for_late_fulfill(record, effect)
        else:
            self.forwards.fulfilled(key, circuit, record, effect)

    def htlc_failed(
        self, record: ChannelRecord, effect: fx.HtlcFailed | fx.HtlcMalformed | fx.HtlcDropped
    ) -> None:
        key = HtlcKey(record.channel.channel_id, True, effect.htlc_id)
        circuit = self.circuits.get(key)
        if record.channel.is_stale and (
            circuit is None or not self._htlcs.is_open(circuit.upstream.channel_id)
        ):
            # it may have been fulfilled after the copy was made: a payment stays pending
            log.warning("htlc_outcome_unknown", channel=key.channel_id.hex(), htlc_id=key.htlc_id)
            return
        if circuit is None:
            self.payer.part_failed(key, effect)
        else:
            self.forwards.failed(key, circuit, effect)


def _incoming(record: ChannelRecord, htlc: Htlc) -> relay.IncomingHtlc:
    return relay.IncomingHtlc(
        key=HtlcKey(record.channel.channel_id, False, htlc.id),
        amount_msat=htlc.amount_msat,
        payment_hash=htlc.payment_hash,
        cltv_expiry=htlc.cltv_expiry,
        onion=htlc.onion,
        path_key=htlc.path_key,
        has_earned=record.earned_msat >= EARNED_MSAT * record.channel.local_view.received_count,
        is_accountable=htlc.accountable == ACCOUNTABLE[0],
    )
