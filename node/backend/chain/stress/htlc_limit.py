"""`stress.limit_htlcs`: no more HTLCs in flight than the wallet could claim at the stress feerate.

Each incoming HTLC is charged one HTLC transaction, since a forward needs either the success upstream or the timeout
downstream. Each of its anchor channels is charged one CPFP. The node's own payments have no deadline, and are free.
"""

from collections.abc import Callable

from node.backend.channels.channels import ChannelRegistry
from node.bitcoin.fees import HTLC_OUTPUT_WEIGHT, commitment_fee_sat, commitment_weight
from node.channel.model import SAT, Channel, FulfillResolution, Htlc
from node.feebump.claim_fees import LAST_BUDGET_PERCENT, fee_sat
from node.feebump.planner.model import CHILD_WEIGHT, HTLC_TX_WEIGHT, HTLC_WEIGHT, WALLET_WEIGHT
from node.payment.htlc import HtlcKey
from node.wire.ids import ChannelId

SPLIT_WEIGHT = 2 * WALLET_WEIGHT  # the planner splits its change, which costs outputs and later inputs


class StressHtlcLimit:
    def __init__(
        self, channels: ChannelRegistry, paired_htlc: Callable[[HtlcKey], HtlcKey | None], feerate_per_kw: int
    ) -> None:
        self._channels = channels
        self._paired_htlc = paired_htlc
        self._feerate_per_kw = feerate_per_kw
        self.wallet_sat = 0  # after the fees of its inputs; nothing until the wallet has answered
        self.refused = 0
        self._admitted: dict[HtlcKey, tuple[ChannelId, ...]] = {}  # by the incoming HTLC: its anchor channels
        self._most_sat = 0  # an upper bound, recomputed only when it reaches the wallet's balance

    def resume(self) -> None:
        """Count the HTLCs that were accepted before this start."""
        for channel in (record.channel for record in self._channels.by_id.values()):
            for htlc in channel.received.values():
                key = HtlcKey(channel.channel_id, False, htlc.id)
                outgoing = self._paired_htlc(key)
                ids = self._anchor_channels(key, outgoing.channel_id if outgoing else None)
                if ids and self._is_worth_claiming(htlc):
                    self._admitted[key] = ids
        self.recount()

    def admits(self, key: HtlcKey, outgoing: ChannelId | None = None) -> bool:
        """Whether this incoming HTLC may be kept, and forwarded by that channel. If so, it is counted."""
        ids, htlc = self._anchor_channels(key, outgoing), self._received_htlc(key)
        if not ids or htlc is None or self._admitted.get(key) == ids:
            return True
        is_large = self._is_worth_claiming(htlc)
        # a small one only makes the commitments of the others heavier
        more_sat = fee_sat(self._feerate_per_kw, len(ids) * HTLC_OUTPUT_WEIGHT + is_large * HTLC_TX_WEIGHT)
        most_sat = more_sat + sum(self._cpfp_sat(each) for each in ids if is_large)
        if self._most_sat + most_sat > self.wallet_sat:
            self._admitted.pop(key, None)
            charged = self.recount()
            if not is_large and charged.isdisjoint(ids):
                return True
            most_sat = more_sat + sum(
                self._cpfp_sat(each) for each in ids if is_large and each not in charged
            )
            if self._most_sat + most_sat > self.wallet_sat:
                self.refused += 1
                return False
        self._most_sat += most_sat
        if is_large:
            self._admitted[key] = ids
        return True

    def recount(self) -> set[ChannelId]:
        """Recompute the charges, and return the channels that are charged."""
        self._admitted = {key: ids for key, ids in self._admitted.items() if self._is_in_flight(key)}
        charged = {each for ids in self._admitted.values() for each in ids}
        claims_sat = fee_sat(self._feerate_per_kw, len(self._admitted) * HTLC_TX_WEIGHT)
        self._most_sat = claims_sat + sum(map(self._cpfp_sat, charged))
        return charged

    def _channel(self, channel_id: ChannelId | None) -> Channel | None:
        record = None if channel_id is None else self._channels.by_id.get(channel_id)
        return None if record is None else record.channel

    def _received_htlc(self, key: HtlcKey) -> Htlc | None:
        channel = self._channel(key.channel_id)
        return None if channel is None else channel.received.get(key.htlc_id)

    def _anchor_channels(self, key: HtlcKey, outgoing: ChannelId | None) -> tuple[ChannelId, ...]:
        channels = map(self._channel, dict.fromkeys((key.channel_id, outgoing)))
        return tuple(each.channel_id for each in channels if each is not None and each.form.needs_fee_input)

    def _is_worth_claiming(self, htlc: Htlc) -> bool:
        least_sat = fee_sat(self._feerate_per_kw, HTLC_WEIGHT)
        return htlc.amount_msat // SAT * LAST_BUDGET_PERCENT > least_sat * 100

    def _is_in_flight(self, key: HtlcKey) -> bool:
        """Whether the HTLC may still need a claim.

        A closed channel keeps HTLCs long after they are resolved.
        """
        htlc, channel = self._received_htlc(key), self._channel(key.channel_id)
        if (
            htlc is None
            or channel is None
            or (channel.is_force_close_confirmed and channel.height > htlc.cltv_expiry)
        ):
            return False
        return htlc.resolution is None or isinstance(htlc.resolution, FulfillResolution)

    def _cpfp_sat(self, channel_id: ChannelId) -> int:
        ch = self._channel(channel_id)
        if ch is None or ch.local_commit is None or ch.is_force_close_confirmed:
            return 0
        count = max(ch.local_view.untrimmed_count, ch.remote_view.untrimmed_count)
        paid_sat = commitment_fee_sat(ch.form, ch.local_commit.feerate_per_kw, count)
        return max(
            0,
            fee_sat(self._feerate_per_kw, commitment_weight(ch.form, count) + CHILD_WEIGHT + SPLIT_WEIGHT)
            - paid_sat,
        )
