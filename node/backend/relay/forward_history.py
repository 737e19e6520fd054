"""Records each forward's outcome in the accounts, the event stream and its upstream peer's reputation."""

from collections.abc import Sequence

import msgspec

from node.backend.books.books import Accounting
from node.backend.channels.channels import ChannelRegistry
from node.backend.store.store import Store
from node.backend.store.tables import FORWARDED_IN_ORDER, LAST, PageRange
from node.channel.limits import free_slots, is_feerate_too_low
from node.channel.model import SAT
from node.payment import forward, htlc_events, relay
from node.wire.bolt4 import FailureMessage, HopPayload, TemporaryChannelFailure
from node.wire.ids import ChannelId

FAILED_BEYOND = "beyond"  # at the next node or later; only the payer can read why
# Reputation: the fees that a peer must have paid us, per pending HTLC, to use reserved slots. That is two
# ordinary forwards. After a start it is computed from the newest forwards, in a few ms.
EARNED_MSAT, MAX_REMEMBERED = 2_000, 10_000


class ForwardHistory:
    def __init__(self, channels: ChannelRegistry, books: Accounting, lookup: relay.Lookup) -> None:
        self._channels = channels
        self._books = books
        self._events = books.events
        self._lookup = lookup

    def load(self, store: Store) -> None:
        named = {record.channel.short_channel_id: record for record in self._channels.by_id.values()}
        named |= {
            each: r
            for r in self._channels.by_id.values()
            for each in r.channel.splicing.former_short_channel_ids
        }
        for ended in FORWARDED_IN_ORDER.read(store, PageRange(None, LAST, MAX_REMEMBERED)):
            if (upstream := named.get(ended.in_channel)) is not None:
                upstream.earned_msat += ended.in_msat - ended.out_msat

    def offered(self, circuit: forward.ForwardCircuit) -> None:
        if self._events.has_htlc_readers:
            self._events.emit("htlc", htlc_events.of_forward("offered", circuit))

    def settled(self, circuit: forward.ForwardCircuit, preimage: bytes) -> None:
        self._books.forwarded(
            *self._ends(circuit),
            circuit.amount_in_msat,
            circuit.amount_out_msat,
            circuit.begun_s,
            _ids(circuit),
        )
        upstream = self._channels.by_id.get(circuit.upstream.channel_id)
        if upstream is not None:
            upstream.earned_msat += circuit.fee_msat
        if self._events.has_htlc_readers:
            settled = msgspec.structs.replace(circuit, preimage=preimage)
            self._events.emit("htlc", htlc_events.of_forward("settled", settled))

    def refused(self, htlc: relay.IncomingHtlc, payload: HopPayload, failure: FailureMessage) -> None:
        """Record a forward that we refused."""
        named: Sequence[relay.OutgoingChannel] = ()
        if payload.short_channel_id is not None:
            named = self._lookup(payload.short_channel_id, htlc.key.channel_id)
        out_channel = self._short_channel_id_of(named[0].channel_id) if named else 0
        ends = self._short_channel_id_of(htlc.key.channel_id), out_channel
        amounts = htlc.amount_msat, min(payload.amt_to_forward or 0, htlc.amount_msat)
        is_temporary = bool(named) and isinstance(failure, TemporaryChannelFailure)
        self._books.forward_failed(
            *ends,
            *amounts,
            self._books.now(),
            failure.name,
            (htlc.key.htlc_id, -1),
            lacks_liquidity=is_temporary and self._lacks_liquidity(named[0], amounts[1]),
        )
        if self._events.has_htlc_readers:
            self._events.emit("htlc", htlc_events.of_refused_forward(htlc, payload, failure, named))

    def _lacks_liquidity(self, outgoing: relay.OutgoingChannel, amount_msat: int) -> bool:
        """Whether our balance is too low, rather than the peer offline or another limit reached."""
        if not outgoing.usable or not outgoing.spendable_msat < amount_msat <= outgoing.htlc_maximum_msat:
            return False
        ch = self._channels.by_id[outgoing.channel_id].channel
        balance_msat = min(ch.local_view.local_msat, ch.remote_view.local_msat)
        if amount_msat > balance_msat - ch.remote.channel_reserve_sat * SAT:
            return True
        # the commitment's fee or a pending splice may take the rest
        return (
            (ch.is_opener or bool(ch.splicing.candidates))
            and free_slots(ch) > 0
            and amount_msat <= ch.remote.max_htlc_value_in_flight_msat - ch.remote_view.offered_msat
            and not is_feerate_too_low(ch, self._channels.policy)
        )

    def failed(
        self, circuit: forward.ForwardCircuit, failure: str, channel_id: ChannelId | None = None
    ) -> None:
        ends = self._ends(circuit, channel_id)
        self._books.forward_failed(
            *ends, circuit.amount_in_msat, circuit.amount_out_msat, circuit.begun_s, failure, _ids(circuit)
        )
        if self._events.has_htlc_readers:
            change: htlc_events.Change = "failed" if failure == FAILED_BEYOND else "refused"
            self._events.emit("htlc", htlc_events.of_forward(change, circuit, channel_id))

    def _ends(self, circuit: forward.ForwardCircuit, channel_id: ChannelId | None = None) -> tuple[int, int]:
        if circuit.downstream is not None:
            channel_id = circuit.downstream.channel_id
        return self._short_channel_id_of(circuit.upstream.channel_id), self._short_channel_id_of(channel_id)

    def _short_channel_id_of(self, channel_id: ChannelId | None) -> int:
        record = None if channel_id is None else self._channels.by_id.get(channel_id)
        return 0 if record is None else record.channel.short_channel_id or record.channel.alias


def _ids(circuit: forward.ForwardCircuit) -> tuple[int, int]:
    return circuit.upstream.htlc_id, -1 if circuit.downstream is None else circuit.downstream.htlc_id
