"""Checks HTLCs and fee updates against the limits of BOLT 2, in both directions."""

from node.channel import deadlines, fundings, views
from node.channel.feerates import ANCHOR_FEERATE_PER_KW, MAX_FEE_EXPOSURE_SAT, is_fee_excessive, is_reasonable
from node.channel.model import SAT, Channel, CommitmentTotals, Htlc, UpdateState
from node.channel.parameters import ChannelAcceptanceLimits
from node.errors import PeerFault, Refused

MAX_CLTV_EXPIRY = 500_000_000  # BOLT 2, update_add_htlc: larger values are timestamps
MAX_HTLCS = 483  # BOLT 2, open_channel: so that one commitment_signed fits into a message
# A peer's HTLCs may raise the commitment fee to at most 1/N of the channel. An honest opener stays far below
# that, even with a feerate from an hour ago or HTLCs that crossed ours.
MAX_BURNT_SHARE = 2
MAX_HTLCS_FROM_RESERVE = 5
MIN_UNRESERVED_SLOTS = 15  # for the parts of one payment; half of what Core Lightning and Eclair accept
PEER_FEE_SPIKE_FACTOR = 2  # BOLT 2, update_add_htlc: the buffer that an opener should keep


def free_slots(ch: Channel) -> int:
    """How many more HTLCs the peer accepts now."""
    return max(0, min(ch.remote.max_accepted_htlcs, MAX_HTLCS) - ch.remote_view.offered_count)


def reserved_below_msat(ch: Channel) -> int:
    """Forwards below this amount may not use the reserved slots. 0 while half of the slots are free.

    Against slot jamming with tiny HTLCs: the last half of the slots is for HTLCs of at least one slot's share
    of the capacity, so that filling the slots takes as much money as the channel holds. A wallet with few
    slots needs them all for one payment.
    """
    slots = min(ch.remote.max_accepted_htlcs, MAX_HTLCS)
    taken = ch.remote_view.offered_count
    return 0 if taken < MIN_UNRESERVED_SLOTS or 2 * taken < slots else ch.funding_sat * SAT // slots


def spendable_msat(ch: Channel, policy: ChannelAcceptanceLimits) -> int:
    """The largest HTLC that we could offer now, as far as balance, reserve and fees go."""
    if ch.splicing.candidates:
        return min(_spendable_msat(each, policy) for each in (ch, *fundings.on_candidates(ch)))
    return _spendable_msat(ch, policy)


def _spendable_msat(ch: Channel, policy: ChannelAcceptanceLimits) -> int:
    if is_feerate_too_low(ch, policy):
        return 0
    if not free_slots(ch):
        return 0
    room = [ch.remote.max_htlc_value_in_flight_msat - ch.remote_view.offered_msat]
    for view, local in ((ch.local_view, True), (ch.remote_view, False)):
        # the HTLC itself, and then one more
        own_msat = _own_cost_msat(ch, view, policy, local=local, extra=2)
        room.append(view.local_msat - ch.remote.channel_reserve_sat * SAT - own_msat)
        if not ch.is_opener and not _opener_affords(ch, view, local=local, extra=1):
            return 0
    return min(room) if min(room) >= ch.remote.htlc_minimum_msat else 0


def _opener_affords(
    ch: Channel, view: CommitmentTotals, *, local: bool, extra: int, feerate_per_kw: int | None = None
) -> bool:
    """Whether the opener can pay, above its reserve, for this commitment with `extra` more HTLCs of the other side."""
    if ch.is_opener:
        spare_msat = view.local_msat - ch.remote.channel_reserve_sat * SAT
    else:
        spare_msat = view.remote_msat - opener_reserve_msat(ch, view, local=local, extra=extra)
    if feerate_per_kw is None:
        feerate_per_kw = views.next_feerate_per_kw(ch, local=local)
    return spare_msat >= views.cost_msat(ch, feerate_per_kw, view.untrimmed_count + extra)


def opener_reserve_msat(ch: Channel, view: CommitmentTotals, *, local: bool, extra: int = 0) -> int:
    """What the peer, as the opener, must keep after the fee for our HTLCs: those in `view`, and `extra` more.

    BOLT 2 lets it splice out down to its reserve. Then neither side could ever send again, so the fee of a few HTLCs
    may come out of the reserve. Not so without a splice: LND fails a channel for it.
    """
    reserve_msat = _least_reserve_msat(ch)
    if ch.splicing.opening_reserves_sat is None or view.offered_count + extra > MAX_HTLCS_FROM_RESERVE:
        return reserve_msat
    one_htlc_msat = views.cost_msat(ch, views.next_feerate_per_kw(ch, local=local), 1)
    return 0 if view.remote_msat - reserve_msat < one_htlc_msat else reserve_msat


def rests_on_lost_trust(ch: Channel, policy: ChannelAcceptanceLimits) -> bool:
    """Whether a peer that is no longer trusted could double-spend a splice that we locked while it was."""
    if ch.splicing.current is None or ch.depth or policy.trusts(ch.remote_node_id):
        return False
    unconfirmed = (funding.splice for funding in fundings.lineage(ch).values() if not funding.info.height)
    return any(splice is not None and splice.shared.remote_inputs for splice in unconfirmed)


def _least_reserve_msat(ch: Channel) -> int:
    """The reserve below which the peer breaks the protocol.

    A splice can raise its reserve above its balance, and Core Lightning goes on using that of the opening.
    """
    opening = ch.splicing.opening_reserves_sat
    sat = ch.local.channel_reserve_sat
    return SAT * (sat if opening is None else min(sat, opening[0]))


def _least_balance_msat(ch: Channel) -> int:
    """What the peer's HTLC must leave it, or the channel fails.

    With splices that is only an output, and an HTLC within the reserve is failed back: Core Lightning checks it against
    the locked funding alone, and may retransmit it after the splice has locked.
    """
    if ch.splicing.opening_reserves_sat is None:
        return _least_reserve_msat(ch)
    return min(_least_reserve_msat(ch), SAT * max(ch.local.dust_limit_sat, ch.remote.dust_limit_sat))


def dips_into_reserve(ch: Channel, view: CommitmentTotals) -> bool:
    """Whether a received HTLC, included in `view`, leaves the peer below its reserve after a splice."""
    cost_msat = 0 if ch.is_opener else _cost_msat(ch, view, local=True)
    return view.remote_msat - ch.local.channel_reserve_sat * SAT < cost_msat


def receivable_msat(ch: Channel) -> int:
    """The largest HTLC that the peer could offer now, as far as we can tell."""
    return min(map(_receivable_msat, (ch, *fundings.on_candidates(ch))))


def _receivable_msat(ch: Channel) -> int:
    view = ch.local_view
    if view.received_count >= ch.local.max_accepted_htlcs:
        return 0
    # after a splice the fee may come out of our reserve: see `opener_reserve_msat`
    is_spliced = ch.splicing.opening_reserves_sat is not None
    if ch.is_opener and not is_spliced and not _opener_affords(ch, view, local=True, extra=1):
        return 0
    cost_msat = 0 if ch.is_opener else _cost_msat(ch, view, local=True, extra=2, factor=PEER_FEE_SPIKE_FACTOR)
    balance_msat = view.remote_msat - ch.local.channel_reserve_sat * SAT - cost_msat
    room_msat = min(balance_msat, ch.local.max_htlc_value_in_flight_msat - view.received_msat)
    return room_msat if room_msat >= ch.local.htlc_minimum_msat else 0


def check_offer(ch: Channel, htlc: Htlc, policy: ChannelAcceptanceLimits) -> CommitmentTotals:
    """The peer's next commitment with our HTLC added. Raises Refused if BOLT 2 forbids the HTLC."""
    _check_amount_and_expiry(ch, htlc)
    if is_feerate_too_low(ch, policy):
        raise Refused("the channel's fee rate is too low: it could not be closed in time")
    remote_view = views.with_htlc(ch.remote_view, htlc, views.dust(ch, local=False), offered=True)
    local_view = views.with_htlc(ch.local_view, htlc, views.dust(ch, local=True), offered=True)
    # bolt2.update_add_htlc.our_count
    if remote_view.offered_count > min(ch.remote.max_accepted_htlcs, MAX_HTLCS):
        raise Refused("the peer accepts no more HTLCs")
    if remote_view.offered_msat > ch.remote.max_htlc_value_in_flight_msat:  # bolt2.update_add_htlc.our_value
        raise Refused("more than the peer lets be in flight")
    if _weighs_more(ch, remote_view, policy, local=False) and is_fee_excessive(
        views.next_feerate_per_kw(ch, local=False),
        policy,
        ch.funding_sat,
        form=ch.form,
        untrimmed_count=remote_view.untrimmed_count,
    ):
        raise Refused("at the peer's fee rate its weight would leave too much of the channel to miners")
    for view, local in ((local_view, True), (remote_view, False)):
        cost_msat = _cost_msat(ch, view, local=local)
        _check_own_balance(ch, view, policy, local=local)
        own_view = ch.local_view if local else ch.remote_view
        if view.dust_msat > max(own_view.dust_msat, policy.max_dust_exposure_msat):  # bolt2.dust.offered
            raise Refused("too much would be lost in dust")
        if cost_msat + view.dust_msat > MAX_FEE_EXPOSURE_SAT * SAT:
            raise Refused(f"the commitment's fee and dust would exceed {MAX_FEE_EXPOSURE_SAT:,} sat")
    return remote_view


def _check_amount_and_expiry(ch: Channel, htlc: Htlc) -> None:
    if htlc.amount_msat < max(1, ch.remote.htlc_minimum_msat):  # bolt2.update_add_htlc.our_amount
        raise Refused("below the least that the peer accepts")
    nearest, furthest = deadlines.MIN_OFFERED_BLOCKS, deadlines.MAX_EXPIRY_BLOCKS
    # bolt2.update_add_htlc.our_expiry
    if not ch.height + nearest <= htlc.cltv_expiry <= min(ch.height + furthest, MAX_CLTV_EXPIRY - 1):
        raise Refused(f"expiry {htlc.cltv_expiry} at height {ch.height}")


def _check_own_balance(
    ch: Channel, view: CommitmentTotals, policy: ChannelAcceptanceLimits, *, local: bool
) -> None:
    reserve_msat = ch.remote.channel_reserve_sat * SAT
    # bolt2.update_add_htlc.our_fee
    if view.local_msat - reserve_msat < _own_cost_msat(ch, view, policy, local=local, extra=1):
        raise Refused("not enough balance above reserve and fees")
    # bolt2.update_add_htlc.our_peers_fee
    if not ch.is_opener and not _opener_affords(ch, view, local=local, extra=0):
        raise Refused("the peer could not pay the fee of one HTLC more")


def _own_cost_msat(
    ch: Channel, view: CommitmentTotals, policy: ChannelAcceptanceLimits, *, local: bool, extra: int
) -> int:
    """Our fee spike buffer as opener: the fee for `extra` more HTLCs at a multiple of the feerate."""
    if not ch.is_opener:
        return 0
    # bolt2.update_add_htlc.our_buffer
    return _cost_msat(ch, view, local=local, extra=extra, factor=policy.fee_spike_factor)


def _cost_msat(ch: Channel, view: CommitmentTotals, *, local: bool, extra: int = 0, factor: int = 1) -> int:
    feerate_per_kw = factor * views.next_feerate_per_kw(ch, local=local)
    return views.cost_msat(ch, feerate_per_kw, view.untrimmed_count + extra)


def check_received(ch: Channel, htlc: Htlc, view: CommitmentTotals) -> None:
    """Raise PeerFault if the peer may not offer this HTLC. `view` is our commitment with it."""
    if htlc.id != ch.next_received_id:
        raise PeerFault(f"HTLC {htlc.id} where {ch.next_received_id} is next")
    if htlc.amount_msat < max(1, ch.local.htlc_minimum_msat):  # bolt2.update_add_htlc.amount
        raise PeerFault(f"an HTLC of {htlc.amount_msat} msat")
    if htlc.cltv_expiry >= MAX_CLTV_EXPIRY:  # bolt2.update_add_htlc.expiry
        raise PeerFault(f"cltv_expiry {htlc.cltv_expiry}")
    if view.received_count > ch.local.max_accepted_htlcs:  # bolt2.update_add_htlc.count
        raise PeerFault("more HTLCs than we accept")
    if view.received_msat > ch.local.max_htlc_value_in_flight_msat:  # bolt2.update_add_htlc.value
        raise PeerFault("more in flight than we accept")
    cost_msat = 0 if ch.is_opener else _cost_msat(ch, view, local=True)
    spare_msat = view.remote_msat - _least_balance_msat(ch)
    # bolt2.update_add_htlc.afford
    if spare_msat < cost_msat and (
        ch.is_opener
        or spare_msat < _foreseeable_cost_msat(ch, view, views.next_feerate_per_kw(ch, local=True))
    ):
        raise PeerFault("the peer cannot afford this HTLC above its reserve")


def _foreseeable_cost_msat(ch: Channel, view: CommitmentTotals, feerate_per_kw: int) -> int:
    """The opener's cost of our next commitment, without our HTLCs that it has acknowledged since it last signed.

    They may have crossed its update. If that is retransmitted, it arrives after the acknowledgement.
    """
    least_msat = views.dust(ch, local=True, feerate_per_kw=feerate_per_kw).offered_msat
    crossed_count = sum(
        htlc.state is UpdateState.ADD_REVOKED and htlc.amount_msat >= least_msat
        for htlc in ch.offered.values()
    )
    return views.cost_msat(ch, feerate_per_kw, view.untrimmed_count - crossed_count)


def exceeds_fee_share(ch: Channel, view: CommitmentTotals, policy: ChannelAcceptanceLimits) -> bool:
    """Whether the opener's new HTLC, included in `view`, makes the commitment fee excessive."""
    most_msat = ch.funding_sat * SAT // MAX_BURNT_SHARE
    return _weighs_more(ch, view, policy, local=True) and _cost_msat(ch, view, local=True) > most_msat


def _weighs_more(
    ch: Channel, view: CommitmentTotals, policy: ChannelAcceptanceLimits, *, local: bool
) -> bool:
    """Whether an HTLC adds to a commitment fee that the peer pays, at more than the usual feerate."""
    before = ch.local_view if local else ch.remote_view
    return (
        not ch.is_opener
        and views.next_feerate_per_kw(ch, local=local) > policy.usual_feerate_per_kw
        and view.untrimmed_count > before.untrimmed_count
    )


def is_feerate_too_low(ch: Channel, policy: ChannelAcceptanceLimits) -> bool:
    """Whether our commitment has no anchors and too low a feerate to confirm in time."""
    return (
        not ch.form.needs_fee_input and views.next_feerate_per_kw(ch, local=True) < policy.min_feerate_per_kw
    )


def is_far_below_estimate(ch: Channel, policy: ChannelAcceptanceLimits) -> bool:
    """Whether a commitment without anchors, signed or pending, would not confirm even if fees stay as they are."""
    return not ch.form.needs_fee_input and min(ch.feerates.values(), default=0) < policy.low_feerate_per_kw


def max_write_off_msat(ch: Channel, policy: ChannelAcceptanceLimits) -> int:
    """The most that we give up in overdue HTLCs rather than force close: the cost of a commitment with one HTLC.

    Neither the peer's feerate nor the number of HTLCs may raise it.
    """
    feerate_per_kw = policy.close_feerate_per_kw
    if ch.form.is_zero_fee:  # whoever closes pays; a fee spike must not put larger HTLCs below the threshold
        feerate_per_kw = min(feerate_per_kw, ANCHOR_FEERATE_PER_KW)
    elif ch.is_opener:
        feerate_per_kw = max(ch.feerates.values(), default=feerate_per_kw)
    return min(views.cost_msat(ch, feerate_per_kw, 1), policy.max_dust_exposure_msat)


def exceeds_dust(
    ch: Channel, htlc: Htlc, local_view: CommitmentTotals, policy: ChannelAcceptanceLimits
) -> bool:
    """Whether a received HTLC takes our dust exposure over the limit, and so must be failed."""
    remote_dust = views.dust(ch, local=False)
    if (
        local_view.dust_msat == ch.local_view.dust_msat
        and htlc.amount_msat >= remote_dust.exposed_received_msat
    ):
        return False
    remote_view = views.with_htlc(ch.remote_view, htlc, remote_dust, offered=False)
    return local_view.dust_msat > max(
        ch.local_view.dust_msat, policy.max_dust_exposure_msat
    ) or remote_view.dust_msat > max(ch.remote_view.dust_msat, policy.max_dust_exposure_msat)


def affords_feerate(ch: Channel, feerate_per_kw: int, policy: ChannelAcceptanceLimits) -> bool:
    """Whether we, as opener, can pay this feerate on both commitments within the dust exposure limit."""
    rising = feerate_per_kw > views.next_feerate_per_kw(ch, local=False)
    for local in (True, False):
        view = views.recounted(ch, feerate_per_kw, local=local)
        # Without the fee for one more HTLC, neither side could send. But if only the feerate gets pending HTLCs
        # mined, it comes first, and their removal frees that fee.
        extra = int(rising and (ch.form.needs_fee_input or not view.untrimmed_count))
        if not _opener_affords(ch, view, local=local, extra=extra, feerate_per_kw=feerate_per_kw):
            return False
        if rising and _dust_grows_beyond(ch, view, policy, local=local):
            return False
    return True


def check_received_feerate(ch: Channel, feerate_per_kw: int) -> None:
    """Raise PeerFault if the peer may not send update_fee, or cannot afford this feerate."""
    if ch.is_opener:  # bolt2.update_fee.side
        raise PeerFault("update_fee from the one who does not pay it")
    view = views.recounted(ch, feerate_per_kw, local=True)
    rising = feerate_per_kw > views.next_feerate_per_kw(ch, local=True)
    # an opener that is already below its reserve, as after a large push, may still lower the feerate
    reserve_msat = _least_reserve_msat(ch) if rising else 0
    # bolt2.update_fee.afford
    if view.remote_msat - reserve_msat < _foreseeable_cost_msat(ch, view, feerate_per_kw):
        raise PeerFault(f"the peer cannot afford fee rate {feerate_per_kw}")


def feerate_rejection_reason(ch: Channel, feerate_per_kw: int, policy: ChannelAcceptanceLimits) -> str:
    """Why we reject a feerate that BOLT 2 allows the opener; empty if we accept it."""
    rising = feerate_per_kw > views.next_feerate_per_kw(ch, local=True)
    is_better = rising and feerate_per_kw <= policy.max_feerate_per_kw
    if not is_better and not is_reasonable(feerate_per_kw, policy, form=ch.form):  # bolt2.update_fee.rate
        return f"fee rate {feerate_per_kw} is unreasonable"
    is_lowered = feerate_per_kw < min(policy.low_feerate_per_kw, views.next_feerate_per_kw(ch, local=True))
    if is_lowered and not ch.form.needs_fee_input and _has_untrimmed_htlcs(ch):
        return f"fee rate {feerate_per_kw} is too low for the HTLCs in flight"
    if not rising:
        return ""
    local_view = views.recounted(ch, feerate_per_kw, local=True)
    # our HTLCs that the opener has not acknowledged do not count against it
    remote_view = views.recounted(ch, feerate_per_kw, local=False, states=views.ACKNOWLEDGED)
    count = remote_view.untrimmed_count
    if is_fee_excessive(feerate_per_kw, policy, ch.funding_sat, form=ch.form, untrimmed_count=count):
        return f"fee rate {feerate_per_kw} leaves too much of the channel to miners"
    if _dust_grows_beyond(ch, local_view, policy, local=True) or _dust_grows_beyond(
        ch, remote_view, policy, local=False
    ):
        return f"fee rate {feerate_per_kw} turns too much into dust"
    return ""


def _has_untrimmed_htlcs(ch: Channel) -> bool:
    """In any state: the peer decides when a removal is complete."""
    least_msat = views.dust(ch, local=True).offered_msat
    return any(htlc.amount_msat >= least_msat for htlc in (*ch.offered.values(), *ch.received.values()))


def _dust_grows_beyond(
    ch: Channel, view: CommitmentTotals, policy: ChannelAcceptanceLimits, *, local: bool
) -> bool:
    own_view = ch.local_view if local else ch.remote_view
    return view.dust_msat > max(own_view.dust_msat, policy.max_dust_exposure_msat)
