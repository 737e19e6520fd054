"""Commitment and closing feerates: those that we propose, and those that we accept from a peer."""

from collections.abc import Sequence

from msgspec import Struct
from msgspec.structs import replace

from node.bitcoin.closing import closing_weight
from node.bitcoin.fees import commitment_weight
from node.bitcoin.formats import CommitmentFormat
from node.channel.closing.model import ClosingFeerates
from node.channel.model import SAT, Channel
from node.channel.parameters import MIN_FEERATE_PER_KW, ChannelAcceptanceLimits

# A peer's feerate may differ from our estimates by this factor: honest estimates differ, and move quickly.
FEERATE_TOLERANCE = 10
LOW_FEERATE_FACTOR = (
    2  # ... but without anchors, no large HTLC rests on a feerate that is lower by more than this
)
# Always below the maximum, since the opener pays it. Feerates have reached 600 sat/vB within minutes (April
# 2024).
SPIKE_PER_KW = 250_000
# A peer may always ask for 40 sat/vB, four times the usual feerate of anchor commitments, or for this
# multiple of recent estimates, since it may see a spike before we do.
USUAL_PER_KW, USUAL_ROOM = 10_000, 2
CLOSE_FEE_FACTOR = 2  # the most that we pay for a mutual close, over our preferred fee
MILLION = 1_000_000

FEE_CHANGE = 1.25  # send update_fee once the feerate is off by this factor
ANCHOR_FEERATE_PER_KW = 2_500  # enough to be relayed; CPFP adds the rest when needed
# ... but at least this fraction of the estimate, up to 100 sat/vB: a full mempool rejects less, even with an
# anchor
ANCHOR_SHARE, MAX_ANCHOR_FEERATE_PER_KW = 8, 25_000
MEMPOOL_MIN_FACTOR = 2  # over our mempool's minimum feerate, which rises between two blocks
# Core Lightning opens no channel below half of its slow estimate, anchors or not; its estimate may be half above ours.
SLOW_PERCENT = 75
MAX_SLOW_PER_KW = 100_000  # 400 sat/vB, or 112,000 sat for an empty commitment
# LND fails the link at an update that takes a commitment's fee and dust above 500,000 sat. The rest is room for its own HTLCs.
MAX_FEE_EXPOSURE_SAT = 450_000


class FeeEstimates(Struct, frozen=True):
    """Current feerate estimates."""

    normal_per_kw: int  # for a block within the hour
    slow_per_kw: int | None = None  # within a day; None where bitcoind has no estimates
    floor_per_kw: int = 0  # to enter our mempool


def for_opening(market: FeeEstimates, *, anchors: bool) -> int:
    """The feerate of a first commitment that we pay for."""
    slow_per_kw = (market.slow_per_kw or 0) * SLOW_PERCENT // 100
    agreeable_per_kw = min(slow_per_kw, market.normal_per_kw, MAX_SLOW_PER_KW)
    return max(_needed_per_kw(market, anchors=anchors), agreeable_per_kw)  # bolt2.open_channel.our_feerate


def for_update(ch: Channel, market: FeeEstimates, policy: ChannelAcceptanceLimits) -> int | None:
    """The feerate for `update_fee` in a channel that we pay for; None where the present one will do.

    Core Lightning takes a rise however small, but hangs up at a fall below its mempool's minimum. A signed update cannot be
    withdrawn, so the channel would stall until that mempool drains. Hence we lower only to what it would open a channel at.
    """
    if ch.form.is_zero_fee:
        return None
    now_per_kw, anchors = ch.funded.local_commit.feerate_per_kw, ch.form.needs_fee_input
    needed_per_kw, safe_per_kw = _needed_per_kw(market, anchors=anchors), for_opening(market, anchors=anchors)
    if needed_per_kw >= now_per_kw * FEE_CHANGE or now_per_kw < market.floor_per_kw:
        wanted_per_kw = needed_per_kw
    elif market.slow_per_kw is not None and safe_per_kw <= now_per_kw / FEE_CHANGE:
        wanted_per_kw = safe_per_kw
    else:
        return None
    count = ch.remote_view.untrimmed_count
    feerate_per_kw = capped(wanted_per_kw, policy, ch.funding_sat, form=ch.form, untrimmed_count=count)
    return feerate_per_kw if feerate_per_kw > now_per_kw or feerate_per_kw >= safe_per_kw else None


def _needed_per_kw(market: FeeEstimates, *, anchors: bool) -> int:
    """For the commitment to be mined; with anchors, to be relayed."""
    if not anchors:
        return market.normal_per_kw
    share_per_kw = min(market.normal_per_kw // ANCHOR_SHARE, MAX_ANCHOR_FEERATE_PER_KW)
    return min(
        market.normal_per_kw,
        max(ANCHOR_FEERATE_PER_KW, share_per_kw, MEMPOOL_MIN_FACTOR * market.floor_per_kw),
    )


def with_recent_feerates(
    policy: ChannelAcceptanceLimits, recent_per_kw: Sequence[int]
) -> ChannelAcceptanceLimits:
    """The policy with its feerate bounds set from recent estimates, the newest last."""
    return replace(
        policy,
        min_feerate_per_kw=max(MIN_FEERATE_PER_KW, min(recent_per_kw) // FEERATE_TOLERANCE),
        max_feerate_per_kw=max(SPIKE_PER_KW, max(recent_per_kw) * FEERATE_TOLERANCE),
        usual_feerate_per_kw=max(USUAL_PER_KW, max(recent_per_kw) * USUAL_ROOM),
        close_feerate_per_kw=recent_per_kw[-1],
    )


def low_feerate_per_kw(recent_per_kw: Sequence[int]) -> int:
    """`low_feerate_per_kw`, from real estimates alone: our fallback says nothing about a peer's feerate."""
    return min(recent_per_kw, default=0) // LOW_FEERATE_FACTOR


def is_reasonable(feerate_per_kw: int, policy: ChannelAcceptanceLimits, *, form: CommitmentFormat) -> bool:
    """Whether we accept a peer's commitment feerate. With anchors it may be low, since CPFP can raise it."""
    if form.is_zero_fee:
        return feerate_per_kw == 0  # bolt2.open_channel.zero_feerate
    low_per_kw = MIN_FEERATE_PER_KW if form.needs_fee_input else policy.min_feerate_per_kw
    return low_per_kw <= feerate_per_kw <= policy.max_feerate_per_kw


def is_fee_excessive(
    feerate_per_kw: int,
    policy: ChannelAcceptanceLimits,
    funding_sat: int,
    *,
    form: CommitmentFormat,
    untrimmed_count: int = 0,
) -> bool:
    """Whether the peer's commitment fee is both above the usual feerate and a large part of the channel.

    The fee comes from the peer's balance today. Once the commitment is revoked, that balance may be ours, and
    a breaching peer that mines its own commitment collects the fee, which no penalty can reach.
    """
    weight = commitment_weight(form, untrimmed_count)
    return feerate_per_kw > max(policy.usual_feerate_per_kw, _most_per_kw(funding_sat, weight, policy))


def capped(
    feerate_per_kw: int,
    policy: ChannelAcceptanceLimits,
    funding_sat: int,
    *,
    form: CommitmentFormat,
    untrimmed_count: int = 0,
) -> int:
    """Lower the feerate of a commitment that we pay for until its fee is within our limits."""
    if form.is_zero_fee:
        return 0  # bolt2.open_channel.our_zero_feerate
    weight = commitment_weight(form, untrimmed_count)
    most_per_kw = _most_per_kw(funding_sat, weight, policy)
    if form.needs_fee_input:  # without them the feerate is all that gets the commitment mined
        most_per_kw = min(most_per_kw, MAX_FEE_EXPOSURE_SAT * 1_000 // weight)
    return max(MIN_FEERATE_PER_KW, min(feerate_per_kw, most_per_kw))


def for_close(ch: Channel, policy: ChannelAcceptanceLimits) -> ClosingFeerates:
    """The default feerates of a mutual close: the estimate, capped by a share of our balance."""
    weight = closing_weight((ch.shutdown_script, ch.shutdown_script))
    most_per_kw = _most_per_kw(ch.local_msat // SAT, weight, policy) // CLOSE_FEE_FACTOR
    preferred_per_kw = max(MIN_FEERATE_PER_KW, min(policy.close_feerate_per_kw, most_per_kw))
    low_per_kw = min(policy.min_feerate_per_kw, preferred_per_kw)
    return ClosingFeerates(preferred_per_kw, low_per_kw, CLOSE_FEE_FACTOR * preferred_per_kw)


def _most_per_kw(amount_sat: int, weight: int, policy: ChannelAcceptanceLimits) -> int:
    return amount_sat * policy.max_fee_ppm * 1_000 // (weight * MILLION)
