"""Limits what a commitment of the peer leaves to miners. Once it is revoked, no penalty gets that back."""

from node.bitcoin.fees import htlc_fee_sat
from node.channel import views
from node.channel.feerates import USUAL_ROOM
from node.channel.limits import MAX_BURNT_SHARE
from node.channel.model import SAT, Channel
from node.channel.parameters import ChannelAcceptanceLimits
from node.errors import PeerFault


def check_next_commitment(ch: Channel, policy: ChannelAcceptanceLimits) -> None:
    """Raises PeerFault. It judges the commitment as a whole, so the order of the updates does not matter."""
    if ch.is_opener or ch.remote_commit is None:
        return
    feerate_per_kw = views.next_feerate_per_kw(ch, local=False)
    if feerate_per_kw <= USUAL_ROOM * policy.close_feerate_per_kw:  # the chain's feerate needs it
        return
    funding_sat = min((ch.funding_sat, *(candidate.sat for candidate in ch.splicing.candidates)))
    limit_msat = max(funding_sat * SAT // MAX_BURNT_SHARE, policy.max_dust_exposure_msat)
    if (next_msat := _unpunishable_msat(ch, views.NEXT, feerate_per_kw)) <= limit_msat:
        return
    # one that is above the limit already, as after a fee spike, may still shrink
    if next_msat > _unpunishable_msat(ch, views.SIGNED, (ch.remote_next or ch.remote_commit).feerate_per_kw):
        raise PeerFault(
            f"at fee rate {feerate_per_kw}, its commitment leaves {next_msat // SAT} sat to miners"
        )


def _unpunishable_msat(ch: Channel, states: tuple[range, range], feerate_per_kw: int) -> int:
    """The commitment's fee, its trimmed HTLCs, and the fees of its presigned HTLC transactions."""
    dust = views.dust(ch, local=False, feerate_per_kw=feerate_per_kw)
    offered, received = views.select(ch, states, local=False)
    total_msat = untrimmed_count = 0
    for htlcs, least_msat, is_timeout in (
        (offered, dust.offered_msat, False),
        (received, dust.received_msat, True),
    ):
        trimmed = [htlc.amount_msat for htlc in htlcs if htlc.amount_msat < least_msat]
        count = len(htlcs) - len(trimmed)
        total_msat += sum(trimmed) + count * htlc_fee_sat(ch.form, feerate_per_kw, is_timeout) * SAT
        untrimmed_count += count
    return total_msat + views.cost_msat(ch, feerate_per_kw, untrimmed_count)
