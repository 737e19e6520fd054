"""The call that tests the wallet against a fee spike."""

from node.backend.api import given, views
from node.backend.api.calls.calls import Calls
from node.backend.api.views import View
from node.backend.chain.stress.stress import Outcome, Result
from node.channel.model import Channel
from node.channel.onchain.claim_fees import MAX_FEERATE_PER_KW
from node.channel.parameters import MIN_FEERATE_PER_KW
from node.errors import Invalid, Missing

MAX_LISTED = 20  # channels


class StressCalls(Calls):
    async def stress(
        self, *, feerate_per_kw: int | None = None, node_id: str | None = None, cached: bool = False
    ) -> View:
        """Forecast the fees and losses if all channels, or those with `node_id`, were force-closed now. Changes nothing.

        `feerate_per_kw` is what blocks take from now on; the default is `stress.sat_per_vbyte`. In `peers_close` the
        peers broadcast their commitments, and in `we_close` the node has to. A deposit of `deposit_sat` prevents each
        loss but `unavoidable_sat`. `worst_channels` has the 20 that lose or cost most. `cached` returns the node's
        latest result for its own feerate, if it has one.
        """
        stress, peer = self._node.chain.stress, None if node_id is None else given.node_id(node_id)
        if feerate_per_kw is not None and not MIN_FEERATE_PER_KW <= feerate_per_kw <= MAX_FEERATE_PER_KW:
            raise Invalid(
                f"feerate_per_kw: {feerate_per_kw} is out of range; use {MIN_FEERATE_PER_KW} to {MAX_FEERATE_PER_KW} "
                "(1 to 1,000 sat/vB), the most that the node pays"
            )
        if cached and (feerate_per_kw is not None or peer is not None):
            raise Invalid("cached: cannot be combined with feerate_per_kw or node_id; leave it out")
        if peer is not None and not self._node.channels.of_peer(peer):
            raise Missing(f"node_id: there is no channel with {peer.hex()}; see `channels`")
        result = (cached and stress.last) or await stress.test(self._node.chain.height, feerate_per_kw, peer)
        return {
            "feerate_per_kw": result.feerate_per_kw,
            "height": result.height,
            "channels": len(result.channels),
            "htlcs": sum(len(each.offered) + len(each.received) for each in result.channels),
            "wallet_sat": result.wallet_sat,
            "deposit_sat": result.deposit_sat,
            "peers_close": _outcome(result.peers_close),
            "we_close": _outcome(result.we_close),
            "worst_channels": _worst_channels(result),
        }


def _outcome(outcome: Outcome) -> View:
    costs = outcome.expected.costs.values()
    return {
        "fee_sat": outcome.expected.fee_sat,
        "commitment_fee_sat": sum(each.commitment_sat for each in costs),
        "cpfp_fee_sat": sum(each.cpfp_sat for each in costs),
        "htlc_fee_sat": sum(each.htlc_fee_sat for each in costs),
        "sweep_fee_sat": sum(each.sweep_sat for each in costs),
        "wallet_fee_sat": sum(each.wallet_sat for each in costs),
        "lost_sat": outcome.worst.lost_sat,
        "unavoidable_sat": outcome.worst.unavoidable_sat,
        "deposit_sat": outcome.deposit_sat,
        "waiting_channels": sum(each.is_waiting for each in costs),
        "waiting_fee_sat": sum(each.waiting_fee_sat for each in costs),
    }


def _worst_channels(result: Result) -> list[View]:
    def worst(channel: Channel) -> tuple[int, int]:
        name, outcomes = channel.channel_id, result.outcomes.values()
        lost_sat = max(each.worst.costs[name].lost_sat for each in outcomes)
        return lost_sat, max(each.expected.costs[name].fee_sat for each in outcomes)

    return [
        {
            "channel_id": each.channel_id.hex(),
            "short_channel_id": views.short_channel_id(each.short_channel_id),
            "node_id": each.remote_node_id.hex(),
            "htlcs": len(each.offered) + len(each.received),
            "fee_sat": worst(each)[1],
            "lost_sat": worst(each)[0],
        }
        for each in sorted(result.channels, key=worst, reverse=True)[:MAX_LISTED]
    ]
