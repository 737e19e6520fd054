"""The backend's side of dual-funded opens: the policy for our contribution to a peer's, and the deadlines."""

from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.channel import events as ev
from node.channel.dual.model import FundingParams
from node.channel.model import ENDED
from node.config.dual_funding import DualFundingConfig
from node.runtime.runtime import Runtime
from node.waits.wait_table import DUAL_FUNDING_S, HOUR_S, STORED_DUAL_FUNDING_S
from node.wire import bolt2
from node.wire.ids import NodeId

MIN_CONTRIBUTION_SAT = 10_000  # less is not worth an input
SIGN_EARLY_S = 5.0
COOLDOWN_S = HOUR_S
MAX_COOLING = 1_000  # unlisted peers in their cooldown; while it is full, no other gets a contribution
NOTHING = FundingParams()


class DualFundedOpens:
    def __init__(self, runtime: Runtime, channels: ChannelRegistry) -> None:
        self._runtime = runtime
        self._channels = channels
        self.config = DualFundingConfig()
        # channels that may still negotiate a funding: the number of their attempt, and since when
        self._pending: dict[ChannelRecord, tuple[int, float]] | None = None
        self._cooling: dict[NodeId, float] = {}  # until when

    def _records(self) -> dict[ChannelRecord, tuple[int, float]]:
        if self._pending is None:  # after a start
            self._pending = {each: (0, 0.0) for each in self._channels.by_id.values() if each.channel.dual}
        return self._pending

    def add(self, record: ChannelRecord) -> None:
        self._records()[record] = 0, 0.0

    def funding_params(
        self, node_id: NodeId, offer: bolt2.OpenChannel2, estimate_per_kw: int
    ) -> FundingParams:
        """What we contribute to this open. The wallet may still decline."""
        config, now_s = self.config, self._runtime.monotonic()
        amount_sat = min(config.max_sat, offer.funding_satoshis * config.match_percent // 100)
        # at a low feerate our UTXOs would sit in the mempool, and the peer could replace its part for little
        if amount_sat < MIN_CONTRIBUTION_SAT or 2 * offer.funding_feerate_perkw < estimate_per_kw:
            return NOTHING
        is_listed = node_id in map(bytes.fromhex, config.peers)
        # others leave a slot for the listed peers
        if self._contributing() >= config.max_pending - (bool(config.peers) and not is_listed):
            return NOTHING
        if not is_listed:
            self._cooling = {each: until_s for each, until_s in self._cooling.items() if until_s > now_s}
            if not config.anyone or node_id in self._cooling or len(self._cooling) >= MAX_COOLING:
                return NOTHING
            self._cooling[node_id] = now_s + COOLDOWN_S
        return FundingParams(amount_sat=amount_sat, max_fee_sat=config.max_fee_sat, may_sign_first=is_listed)

    def _contributing(self) -> int:
        channels = (record.channel for record in self._records())
        return sum(
            not ch.is_opener and not ch.depth and ch.phase not in ENDED and ch.dual.terms.amount_sat > 0
            for ch in channels
            if ch.dual is not None
        )

    def on_tick(self) -> None:
        """Abort the attempts that have stalled. We have not signed them, so nothing can confirm."""
        pending, now_s = self._records(), self._runtime.monotonic()
        for record, (number, since_s) in list(pending.items()):
            ch = record.channel
            if ch.dual is None or ch.phase in ENDED or (ch.ready.received and ch.depth):
                del pending[record]
            elif (attempt := ch.dual.attempt) is not None and attempt.number != number:
                pending[record] = attempt.number, now_s
            elif attempt is not None:
                holds_utxos = not ch.is_opener and ch.dual.terms.amount_sat > 0
                limit_s = (
                    STORED_DUAL_FUNDING_S if ch.dual.is_committed and not holds_utxos else DUAL_FUNDING_S
                )
                if now_s - since_s > limit_s:
                    late = ev.AbandonOpening("the funding was not signed in time", is_attempt_only=True)
                    self._channels.apply_all([record], late)
                elif now_s - since_s > SIGN_EARLY_S and attempt.signing and not attempt.signing.is_early:
                    self._channels.apply_all([record], ev.SignFundingEarly())
