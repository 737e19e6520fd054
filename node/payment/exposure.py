"""We take on only what we can enforce: decides whether to forward an HTLC, or to release its preimage.

An HTLC is enforceable if a force close would claim it at today's feerate, whatever its peer does to the commitment
meanwhile. The others are our exposure, which has one limit per peer and one for the node.
"""

from bisect import bisect_right
from collections.abc import Sequence
from enum import Enum

from msgspec import Struct

from node.bitcoin.fees import HTLC_OUTPUT_WEIGHT, commitment_weight
from node.channel import limits, views
from node.channel.model import SAT, Channel
from node.channel.parameters import MIN_FEERATE_PER_KW, ChannelAcceptanceLimits
from node.feebump.claim_fees import BUDGET_PERCENT, LAST_BUDGET_PERCENT, fee_sat
from node.feebump.planner.model import CHILD_WEIGHT, HTLC_TX_WEIGHT, HTLC_WEIGHT, WALLET_WEIGHT
from node.wire.ids import NodeId

WALLET_MARGIN_PERCENT = 125  # of the estimate: the wallet must be able to pay so much for a new HTLC
SPLIT_WEIGHT = 2 * WALLET_WEIGHT  # the planner splits its change, which costs outputs and later inputs


class Cause(Enum):
    """Why an HTLC cannot be enforced."""

    TOO_SMALL = "it is not worth the fees of a force close"
    NO_ANCHORS = "its channel has no anchors, so no fee can be added to a force close"
    NOT_RELAYED = "bitcoind does not relay its channel's zero-fee commitment"
    UNCONFIRMED = "the peer can still double-spend its channel's funding"
    CLOSE_FEES = "the fees of its peer's recent force closes have used up the limit"
    WALLET = "the wallet cannot pay for a force close"


class ExposureRules(Struct, frozen=True, kw_only=True):
    """From the settings and our own bitcoind. Nothing here comes from a peer."""

    peer_msat: int
    node_msat: int
    feerate_per_kw: int  # at which an HTLC must be worth its fees
    wallet_per_kw: int  # at which the wallet must be able to pay them
    trusted_peers: frozenset[bytes] = frozenset()
    expects_padding: bool = True  # the peer fills its HTLC slots, and lowers its feerate to the minimum
    requires_wallet: bool = False  # `stress.limit_htlcs`: no limit lets in what the wallet cannot pay for
    relays_zero_fee: bool = True


class CloseCosts(Struct, frozen=True, kw_only=True, gc=False):
    """What it takes to enforce the HTLCs of one channel."""

    cause: Cause | None = None  # none of them can be
    output_msat: int = 0  # a smaller HTLC adds no weight to either commitment
    dust_msat: int = 0  # a smaller HTLC is trimmed, or its claim would cost most of it
    write_off_msat: int = 0  # for no more than this together, we would not close or not pay for CPFP
    write_off_per_output_msat: int = 0
    # from the wallet
    cpfp_sat: int = 0
    output_sat: int = 0
    claim_sat: int = 0


class ChannelUsage(Struct, frozen=True, gc=False):
    """The HTLCs that we have taken on in one channel."""

    funded_msat: tuple[int, ...] = ()  # those whose claim the wallet can pay, in ascending order
    unfunded_msat: int = 0  # the sum of the others
    outputs: int = 0  # beyond those in `CloseCosts`
    exposure_msat: int = 0
    wallet_sat: int = 0  # for the commitment


class PeerAccount(Struct, gc=False):
    """Mutable, like `ChannelAccount`. Only the backend's `HtlcLimit` changes them."""

    node_id: NodeId
    exposure_msat: int = 0


class ChannelAccount(Struct, gc=False):
    peer: PeerAccount
    costs: CloseCosts
    usage: ChannelUsage = ChannelUsage()


# One HTLC of a forward, or the only one of a payment to us: its channel, its amount, and the outputs that it adds.
Leg = tuple[ChannelAccount, int, int]


class Refusal(Struct, frozen=True):
    cause: Cause
    node_id: NodeId
    amount_msat: int
    lacking_sat: int  # in the wallet
    is_node_limit: bool = False


class Decision(Struct, frozen=True, gc=False):
    """What taking an HTLC on would change, and the reason not to."""

    usages: Sequence[ChannelUsage]  # after each leg
    is_funded: bool
    claim_sat: int
    refusal: Refusal | None


def decide(
    legs: Sequence[Leg], node_msat: int, free_sat: int, rules: ExposureRules, *, is_limited: bool
) -> Decision:
    """`node_msat` is the node's exposure so far, and `free_sat` what the other HTLCs leave of the wallet.

    Legs with trusted peers are left out. Without `is_limited`, exposure is only counted.
    """
    usages, claim_sat, cost_sat, more_msat = _with_legs(legs, is_funded=True)
    lacking_sat = cost_sat - free_sat if cost_sat and cost_sat > free_sat else 0
    refusal = None
    if lacking_sat:
        usages, claim_sat, cost_sat, more_msat = _with_legs(legs, is_funded=False)
        # its output would take the fees that the channel's other HTLCs count on
        if rules.requires_wallet or (is_limited and cost_sat > max(0, free_sat)):
            refusal = Refusal(Cause.WALLET, legs[0][0].peer.node_id, legs[0][1], lacking_sat)
    if is_limited and refusal is None and more_msat:
        refusal = _over_limit(legs, usages, more_msat, node_msat, lacking_sat, rules)
    return Decision(usages, not lacking_sat, claim_sat, refusal)


def _with_legs(legs: Sequence[Leg], *, is_funded: bool) -> tuple[list[ChannelUsage], int, int, int]:
    """The usages after each leg, the fee of the claim, all that the wallet needs more, and the added exposure."""
    usages: list[ChannelUsage] = []
    claim_sat = cpfp_sat = more_msat = 0
    for account, amount_msat, outputs in legs:
        before = usages[0] if usages and account is legs[0][0] else account.usage
        after = changed(before, account.costs, amount_msat, outputs, is_funded=is_funded)
        if after.funded_msat is not before.funded_msat:
            # once: a forward needs either the success upstream or the timeout downstream
            claim_sat = claim_sat or account.costs.claim_sat
        cpfp_sat += after.wallet_sat - before.wallet_sat
        usages.append(after)
        more_msat += after.exposure_msat - before.exposure_msat
    return usages, claim_sat, claim_sat + cpfp_sat, more_msat


def _over_limit(
    legs: Sequence[Leg],
    usages: Sequence[ChannelUsage],
    more_msat: int,
    node_msat: int,
    lacking_sat: int,
    rules: ExposureRules,
) -> Refusal | None:
    first, last = legs[0][0].peer, legs[-1][0].peer
    is_node_limit, room_msat = node_msat + more_msat > rules.node_msat, rules.peer_msat - more_msat
    if not is_node_limit and first.exposure_msat <= room_msat and last.exposure_msat <= room_msat:
        return None
    for (account, amount_msat, _), usage in zip(legs, usages, strict=True):
        msat = usage.exposure_msat - account.usage.exposure_msat
        is_peer_limit = account.peer.exposure_msat + (more_msat if first is last else msat) > rules.peer_msat
        if msat and (is_peer_limit or is_node_limit):
            is_unfunded = lacking_sat and amount_msat >= account.costs.dust_msat
            cause = account.costs.cause or (Cause.WALLET if is_unfunded else Cause.TOO_SMALL)
            return Refusal(cause, account.peer.node_id, amount_msat, lacking_sat, not is_peer_limit)
    return None


def changed(
    usage: ChannelUsage, costs: CloseCosts, amount_msat: int, outputs: int, *, is_funded: bool
) -> ChannelUsage:
    """The usage with one HTLC more, or one less if the amount and the outputs are negative."""
    funded, unfunded_msat, outputs = usage.funded_msat, usage.unfunded_msat, usage.outputs + outputs
    if not is_funded or costs.cause is not None or -costs.dust_msat < amount_msat < costs.dust_msat:
        unfunded_msat += amount_msat
    elif amount_msat > 0:
        at = bisect_right(funded, amount_msat)
        funded = (*funded[:at], amount_msat, *funded[at:])
    else:
        at = bisect_right(funded, -amount_msat)
        funded = funded[: at - 1] + funded[at:]
    if not funded:
        return ChannelUsage(funded, unfunded_msat, outputs, unfunded_msat, 0)
    # the peer chooses which HTLCs it leaves unresolved
    most_msat, exposure_msat = costs.write_off_msat + outputs * costs.write_off_per_output_msat, unfunded_msat
    if funded[0] <= most_msat:
        exposure_msat += min(most_msat, sum(funded[: bisect_right(funded, most_msat)]))
    return ChannelUsage(
        funded, unfunded_msat, outputs, exposure_msat, costs.cpfp_sat + outputs * costs.output_sat
    )


def close_costs(ch: Channel, rules: ExposureRules, policy: ChannelAcceptanceLimits) -> CloseCosts:
    """They hold until the rules or our own feerate change."""
    if (cause := _cause(ch, rules, policy)) is not None:
        return CloseCosts(cause=cause)
    rate_per_kw, wallet_per_kw = rules.feerate_per_kw, rules.wallet_per_kw
    if rules.expects_padding:  # with different expiries, each needs a transaction of its own
        worth_sat = fee_sat(rate_per_kw, HTLC_TX_WEIGHT) * 100 // BUDGET_PERCENT
    else:
        worth_sat = fee_sat(rate_per_kw, HTLC_WEIGHT) * 100 // LAST_BUDGET_PERCENT
    dust_msat = max(trimmed_below_msat(ch), worth_sat * SAT)
    claim_sat = fee_sat(wallet_per_kw, HTLC_TX_WEIGHT)
    if ch.is_force_close_confirmed:
        return CloseCosts(dust_msat=dust_msat, claim_sat=0 if _is_closed_by_peer(ch) else claim_sat)
    paid_per_kw = min(ch.feerates.values(), default=0)
    if rules.expects_padding and not ch.is_opener:
        paid_per_kw = min(paid_per_kw, MIN_FEERATE_PER_KW)
    weight = commitment_weight(ch.form, ch.local.max_accepted_htlcs if rules.expects_padding else 0)
    child_weight = CHILD_WEIGHT if rules.expects_padding else CHILD_WEIGHT + SPLIT_WEIGHT

    def unpaid_sat(feerate_per_kw: int, weight: int) -> int:
        return fee_sat(max(0, feerate_per_kw - paid_per_kw), weight)

    cpfp_sat = unpaid_sat(rate_per_kw, weight) + fee_sat(rate_per_kw, child_weight)
    # the planner's caps: CPFP gets a share of the value, and the rest must pay for the claim
    abandoned_sat = max(
        cpfp_sat * 100 // BUDGET_PERCENT,
        (cpfp_sat + fee_sat(rate_per_kw, HTLC_TX_WEIGHT)) * 100 // LAST_BUDGET_PERCENT,
    )
    return CloseCosts(
        output_msat=min(ch.local.dust_limit_sat, ch.remote.dust_limit_sat) * SAT,
        dust_msat=dust_msat,
        write_off_msat=max(abandoned_sat * SAT, limits.max_write_off_msat(ch, policy)),
        write_off_per_output_msat=unpaid_sat(rate_per_kw, HTLC_OUTPUT_WEIGHT) * 100 // BUDGET_PERCENT * SAT,
        cpfp_sat=unpaid_sat(wallet_per_kw, weight) + fee_sat(wallet_per_kw, child_weight),
        output_sat=unpaid_sat(wallet_per_kw, HTLC_OUTPUT_WEIGHT),
        claim_sat=claim_sat,
    )


def _cause(ch: Channel, rules: ExposureRules, policy: ChannelAcceptanceLimits) -> Cause | None:
    if _is_closed_by_peer(ch):
        return None
    if not ch.form.needs_fee_input:  # at any feerate: the peer can stay offline until fees have risen
        return Cause.NO_ANCHORS
    if ch.form.is_zero_fee and not rules.relays_zero_fee:
        return Cause.NOT_RELAYED
    if ch.is_zero_conf and not (ch.is_opener or ch.depth or policy.trusts(ch.remote_node_id)):
        return Cause.UNCONFIRMED
    return None


def _is_closed_by_peer(ch: Channel) -> bool:
    """Claims from its commitment pay their own fees."""
    return ch.spent is not None and ch.is_force_close_confirmed and ch.spent.kind != "local"


def has_costly_closes(fees_msat: Sequence[int], rules: ExposureRules) -> bool:
    """Whether one more force close like a peer's recent ones would exceed its limit. A single one may be bad luck."""
    return len(fees_msat) > 1 and sum(fees_msat) + min(fees_msat) > rules.peer_msat


def trimmed_below_msat(ch: Channel) -> int:
    """A smaller HTLC may lack an output on one of the commitments."""
    feerate_per_kw = max(ch.feerates.values(), default=0)
    ours, theirs = (views.dust(ch, local=local, feerate_per_kw=feerate_per_kw) for local in (True, False))
    return max(ours.received_msat, theirs.offered_msat)
