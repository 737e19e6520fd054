"""Runs a forward, from offering the downstream HTLC to resolving the upstream one.

Everything here happens between two transactions of the journal, so a circuit is stored in the transaction that adds the
downstream HTLC, and a preimage in the one that settles upstream.
"""

from collections.abc import Collection
from typing import assert_never

import msgspec

from node.backend.books.books import Accounting
from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.backend.relay.answers import HtlcResponder
from node.backend.relay.channel_htlcs import INTERNAL, ChannelHtlcs
from node.backend.relay.circuits import CircuitMap
from node.backend.relay.forward_history import FAILED_BEYOND, ForwardHistory
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.deadlines import LAST_FAILURE_BLOCKS, STUCK_FAILURE_BLOCKS
from node.channel.model import (
    SAT,
    FailResolution,
    FulfillResolution,
    MalformedResolution,
    PeerConnectivity,
    UpdateState,
)
from node.crypto.hashes import sha256
from node.payment import forward, relay
from node.payment.htlc import FailHtlc, HtlcKey, SettleHtlc
from node.runtime import logs
from node.wire.bolt4 import TemporaryChannelFailure

log = logs.get("htlc")


class Forwarder:
    def __init__(
        self,
        channels: ChannelRegistry,
        journal: Journal,
        books: Accounting,
        htlcs: ChannelHtlcs,
        answers: HtlcResponder,
        history: ForwardHistory,
        circuits: CircuitMap,
    ) -> None:
        self._channels = channels
        self._journal = journal
        self._books = books
        self._htlcs = htlcs
        self._answers = answers
        self._history = history
        self.circuits = circuits
        self._taken: dict[ChannelRecord, list[int]] = {}  # forwarded in the current database transaction
        journal.before_commit(self._forget_onions)

    def load(self, store: Store) -> None:
        self.circuits.load(store)
        for key, circuit in self.circuits:
            self.circuits.replace(key, self._as_decided(circuit))
            self._answers.arrived(
                circuit.upstream, circuit.shared_secret, circuit.blinded_onion_hash, circuit.begun_s
            )

    def _as_decided(self, circuit: forward.ForwardCircuit) -> forward.ForwardCircuit:
        """The circuit with its outcome, which is stored only in the upstream HTLC."""
        htlc = self._htlcs.received(circuit.upstream)
        match None if htlc is None else htlc.resolution:
            case FulfillResolution(preimage):
                return msgspec.structs.replace(circuit, preimage=preimage)
            case FailResolution() | MalformedResolution():
                return msgspec.structs.replace(circuit, failed=True)
            case None:
                return circuit
            case _ as never:
                assert_never(never)

    def resume(self) -> None:
        """After a restart, fulfill upstream every circuit that has a preimage."""
        for _, circuit in self.circuits:
            record = self._channels.by_id.get(circuit.upstream.channel_id)
            if circuit.preimage is not None and record is not None:
                self._channels.apply_all([record], ev.Fulfill(circuit.upstream.htlc_id, circuit.preimage))

    def begin(
        self, htlc: relay.IncomingHtlc, decision: relay.ForwardDecision, extra_fee_msat: int = 0
    ) -> None:
        """Offer the downstream HTLC.

        `extra_fee_msat` is what we deducted from the amount in the next onion.
        """
        circuit = forward.ForwardCircuit(
            upstream=htlc.key,
            shared_secret=decision.shared_secret,
            payment_hash=htlc.payment_hash,
            amount_in_msat=htlc.amount_msat,
            amount_out_msat=decision.amount_msat,
            cltv_expiry_in=htlc.cltv_expiry,
            cltv_expiry_out=decision.cltv_expiry,
            begun_s=self._books.now(),
            blinded_onion_hash=b"" if decision.path_key is None else sha256(htlc.onion),
        )
        add = ev.Add(
            INTERNAL,
            decision.amount_msat,
            htlc.payment_hash,
            decision.cltv_expiry,
            decision.next_onion,
            decision.path_key,
            is_accountable=htlc.is_accountable,
        )
        if extra_fee_msat:
            add = msgspec.structs.replace(add, extra_fee_msat=extra_fee_msat)
        downstream = self._htlcs.forward(htlc.key, decision.channel_id, add)
        if isinstance(downstream, str):
            log.debug("not_offered", payment_hash=htlc.payment_hash, reason=downstream)
            self._history.failed(circuit, TemporaryChannelFailure.name, decision.channel_id)
            for effect in forward.step(circuit, forward.DownstreamRefused())[1]:
                self._do(effect)
            return
        circuit, _ = forward.step(circuit, forward.DownstreamAdded(downstream))
        self.circuits.add(downstream, circuit)
        self._history.offered(circuit)
        log.debug("forwarded", payment_hash=htlc.payment_hash, channel=decision.channel_id)
        upstream = self._channels.by_id[htlc.key.channel_id]
        self._journal.store(upstream)  # now: `SessionCheckpoints` looks before the onions are dropped
        self._taken.setdefault(upstream, []).append(htlc.key.htlc_id)

    def _forget_onions(self) -> None:
        """Before a commit, drop the onions of newly forwarded HTLCs, in one step per channel."""
        taken, self._taken = self._taken, {}
        for record, htlc_ids in taken.items():
            self._channels.apply_all([record], ev.HtlcsProcessed(tuple(htlc_ids)))

    def fulfilled(
        self, key: HtlcKey, circuit: forward.ForwardCircuit, record: ChannelRecord, effect: fx.HtlcFulfilled
    ) -> None:
        if circuit.failed:
            self.close_for_late_fulfill(record, effect)
        elif circuit.preimage is None:
            self._history.settled(circuit, effect.preimage)
        try:
            event = forward.DownstreamFulfilled(
                effect.preimage, effect.attribution, effect.fulfillment_payload
            )
            self._advance(key, circuit, event)
        finally:
            # The preimage is stored with the upstream HTLC in this transaction, or else with the circuit.
            if not self._is_claimed(circuit.upstream):
                self.circuits.write(key, msgspec.structs.replace(circuit, preimage=effect.preimage))
        if circuit.failed and not self._is_claimed(circuit.upstream):
            self.lose(record, effect)

    def failed(
        self,
        key: HtlcKey,
        circuit: forward.ForwardCircuit,
        effect: fx.HtlcFailed | fx.HtlcMalformed | fx.HtlcDropped,
    ) -> None:
        log.debug("failed", payment_hash=circuit.payment_hash, channel=key.channel_id)
        match effect:
            case fx.HtlcFailed(_, reason, attribution):
                self._advance(key, circuit, forward.DownstreamFailed(reason, attribution))
            case fx.HtlcMalformed(_, digest, code):
                self._advance(key, circuit, forward.DownstreamMalformed(digest, code))
            case fx.HtlcDropped():
                # The id will be used again: the circuit must not be found under it.
                self._advance(key, circuit, forward.DownstreamRefused())
                self.circuits.end(circuit.upstream)
            case _:
                assert_never(effect)

    def end(self, upstream: HtlcKey, *, is_fulfilled: bool) -> None:
        """Delete the circuit of an incoming HTLC that is irrevocably removed."""
        downstream = None if is_fulfilled else self.circuits.downstream(upstream)
        self._htlcs.limit.removed(upstream)
        self.circuits.end(upstream)
        if downstream is not None and (record := self._channels.closing.get(downstream.channel_id)):
            self._channels.apply_all([record], ev.HtlcFailedUpstream(downstream.htlc_id))

    def fail_stuck(self, height: int, unread: Collection[object]) -> None:
        """Fail back forwards that are stuck downstream, before the upstream channel has to close too."""
        for key, circuit in self.circuits:
            if (
                height < circuit.cltv_expiry_in - LAST_FAILURE_BLOCKS
                or circuit.preimage is not None
                or circuit.failed
            ):
                continue
            if key.channel_id in unread:  # a block that is still to be read may hold the preimage
                continue
            if (
                self._is_unsigned(key)
                and self._channels.by_id[key.channel_id].channel.link is PeerConnectivity.ONLINE
            ):
                continue  # it could still be signed; its channel drops it at this height
            is_late = height >= circuit.cltv_expiry_in - STUCK_FAILURE_BLOCKS
            is_left = self._htlcs.stays_open(key.channel_id)  # it waits for its peer
            is_stuck = self._htlcs.has_ended(key.channel_id) or self._is_unsigned(key)
            if is_left or (is_late and self._htlcs.is_open(circuit.upstream.channel_id) and is_stuck):
                self._advance(key, circuit, forward.DownstreamAbandoned())

    def _is_unsigned(self, key: HtlcKey) -> bool:
        channel = self._htlcs.channel_of(key)
        htlc = None if channel is None else channel.offered.get(key.htlc_id)
        return htlc is not None and htlc.state is UpdateState.ADD_SENT

    def _is_claimed(self, upstream: HtlcKey) -> bool:
        """Whether the upstream HTLC is fulfilled. A preimage replaces a failure that was not sent yet."""
        htlc = self._htlcs.received(upstream)
        return htlc is not None and isinstance(htlc.resolution, FulfillResolution)

    def lose(self, record: ChannelRecord, effect: fx.HtlcFulfilled) -> None:
        """Record the loss when the downstream HTLC is claimed after we failed the upstream one."""
        htlc = record.channel.offered.get(effect.htlc_id)
        sat = 0 if htlc is None else htlc.amount_msat // SAT
        self._books.totals.add(lost_sat=sat)
        self._htlcs.limit.lost(record.node_id, sat * SAT)
        log.error("money_lost", channel=record.channel.channel_id.hex(), htlc_id=effect.htlc_id, sat=sat)

    def close_for_late_fulfill(self, record: ChannelRecord, effect: fx.HtlcFulfilled) -> None:
        """Force close on a peer that claimed an HTLC which we had written off, so it cannot repeat that."""
        if self._htlcs.is_open(record.channel.channel_id):
            reason = f"HTLC {effect.htlc_id} was fulfilled long after its expiry"
            self._channels.apply(record, ev.StartForceClose(INTERNAL, reason))

    def _advance(self, key: HtlcKey, circuit: forward.ForwardCircuit, event: forward.DownstreamEvent) -> None:
        after, effects = forward.step(circuit, event)
        self.circuits.replace(key, after)
        if after.failed and not circuit.failed:
            is_ours = isinstance(event, forward.DownstreamRefused | forward.DownstreamAbandoned)
            self._history.failed(circuit, TemporaryChannelFailure.name if is_ours else FAILED_BEYOND)
        if isinstance(event, forward.DownstreamAbandoned):
            # the downstream HTLC is still pending: if it is fulfilled later, that is not a settled forward
            self.circuits.write(key, after)
        for effect in effects:
            self._do(effect)

    def _do(self, effect: forward.Effect) -> None:
        match effect:
            case SettleHtlc():
                self._answers.settle(effect)
            case FailHtlc():
                self._answers.fail(effect)
            case _:
                assert_never(effect)
