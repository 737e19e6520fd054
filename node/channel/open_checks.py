"""Validates open_channel and accept_channel (BOLT 2), and our own requests to open a channel."""

from msgspec.structs import replace

from node.bitcoin.fees import opener_cost_sat
from node.bitcoin.formats import ANCHORS
from node.bitcoin.scripts import is_standard_shutdown_script
from node.channel.feerates import is_fee_excessive, is_reasonable
from node.channel.model import SAT, Channel
from node.channel.parameters import (
    ChannelAcceptanceLimits,
    NegotiatedFeatures,
    OpenContext,
    OpenRequest,
    PartyParams,
    format_of,
)
from node.crypto.keys import is_valid_point
from node.errors import PeerFault, Refused
from node.wire.bolt2 import AcceptChannel, OpenChannel
from node.wire.features import ChannelType

LARGE_FUNDING_SAT = 1 << 24  # BOLT 2: from here on both sides need option_support_large_channel
MIN_DUST_LIMIT_SAT = 354  # BOLT 3, dust limits: the highest threshold among segwit outputs
MAX_ACCEPTED_HTLCS = ANCHORS.max_accepted_htlcs  # the most of any format
RESERVE_FLOOR_SAT = 1_000  # so that no peer's dust limit is above the reserve of a small channel


def reserve_sat(context: OpenContext, funding_sat: int, *dust_limits_sat: int) -> int:
    """The reserve that we require of the peer: a share of the capacity, at least either dust limit."""
    if context.params.reserve_sat is not None:
        return max(context.params.reserve_sat, context.params.dust_limit_sat, *dust_limits_sat)
    share_sat = funding_sat * context.params.reserve_ppm // 1_000_000
    # bolt2.open_channel.our_reserve, bolt2.accept_channel.our_reserve
    return max(share_sat, RESERVE_FLOOR_SAT, context.params.dust_limit_sat, *dust_limits_sat)


def choose_type(
    request: OpenRequest, features: NegotiatedFeatures, *, allows_zero_conf: bool = False
) -> ChannelType:
    """The type to ask for. Raises Refused for one that the two sides do not share."""
    # a version 3 commitment is not relayed until its funding has confirmed
    zero_fee = features.zero_fee and not (features.anchors and (request.zero_conf or allows_zero_conf))
    scid_alias = features.scid_alias and not request.announce
    wanted = request.type or ChannelType(features.anchors and not zero_fee, scid_alias, zero_fee=zero_fee)
    if wanted.zero_fee and not features.zero_fee:
        raise Refused("channel_type: the peer does not support zero_fee_commitments; use anchors")
    if request.zero_conf:
        if not features.zero_conf:
            raise Refused("zero_conf: the peer does not support option_zeroconf; leave it out")
        wanted = replace(wanted, zero_conf=True)
    # bolt2.open_channel.our_negotiated_type
    if not features.static_remotekey or not is_supported(wanted, features):
        raise Refused("the peer does not support this type of channel")
    if wanted.scid_alias and request.announce:  # bolt2.open_channel.our_alias_type
        raise Refused("an announced channel cannot be of a type with option_scid_alias")
    return wanted


def is_supported(channel_type: ChannelType, features: NegotiatedFeatures) -> bool:
    return (
        (features.anchors or not channel_type.anchors)
        and (features.zero_fee or not channel_type.zero_fee)
        and (features.scid_alias or not channel_type.scid_alias)
        and (features.zero_conf or not channel_type.zero_conf)
    )


def check_request(
    request: OpenRequest, context: OpenContext, channel_type: ChannelType, policy: ChannelAcceptanceLimits
) -> None:
    """Raise Refused if our request cannot become a valid channel."""
    if context.features.dual_fund:
        raise Refused("with option_dual_fund negotiated, version 1 opens are not allowed")
    if not policy.min_funding_sat <= request.funding_sat <= policy.max_funding_sat:
        raise Refused("funding is outside of what we allow")
    # bolt2.open_channel.our_large
    if request.funding_sat >= LARGE_FUNDING_SAT and not context.features.large_channel:
        raise Refused("the peer does not support large channels")
    form = format_of(channel_type)
    feerate_per_kw = 0 if form.is_zero_fee else request.feerate_per_kw
    if not is_reasonable(feerate_per_kw, policy, form=form):
        raise Refused("fee rate is outside of what we allow")
    if not 0 <= request.push_msat <= request.funding_sat * SAT:  # bolt2.open_channel.our_push
        raise Refused("cannot push more than the funding")
    if request.push_msat * 1_000_000 > request.funding_sat * SAT * policy.max_push_ppm:
        raise Refused(
            f"push_msat: at most {request.funding_sat * SAT * policy.max_push_ppm // 1_000_000}; "
            "pay the rest by keysend once the channel is ready: nobody but the peer can take that"
        )
    if context.params.commit_to_shutdown_script:
        check_close_script(context)
    reserve = reserve_sat(context, request.funding_sat)
    if not _is_affordable(
        request.funding_sat, request.push_msat, feerate_per_kw, channel_type, (reserve, reserve)
    ):
        raise Refused("the funding would not pay the first commitment's fee above the reserve")


def check_close_script(context: OpenContext) -> None:
    """Raise Refused if we cannot commit to our shutdown script."""
    features = context.features
    if not features.upfront_shutdown_script:
        raise Refused("close_address: the peer does not support upfront shutdown scripts; leave it out")
    # no OP_RETURN: the close may be negotiated on a connection without option_simple_close
    if not is_standard_shutdown_script(context.params.shutdown_script, features.shutdown_anysegwit, False):
        raise Refused(
            "close_address: the peer would not accept this type of address; use a SegWit v0 address"
        )


def check_open(message: OpenChannel, context: OpenContext, policy: ChannelAcceptanceLimits) -> ChannelType:
    """Validate open_channel and return its channel type. Raises PeerFault where BOLT 2 says to fail."""
    if message.chain_hash != context.params.chain_hash:  # bolt2.open_channel.chain
        raise PeerFault("unknown chain")
    if message.temporary_channel_id == bytes(32):
        raise PeerFault("temporary_channel_id is zero")  # in an error, that id means all channels
    if context.features.dual_fund:  # bolt2.open_channel.dual_funding
        raise PeerFault("open_channel where option_dual_fund is negotiated")
    channel_type = _opened_type(message, context)
    if not policy.min_funding_sat <= message.funding_satoshis <= policy.max_funding_sat:
        raise PeerFault(
            f"funding_satoshis must be within {policy.min_funding_sat} and {policy.max_funding_sat}"
        )
    # bolt2.open_channel.large
    if message.funding_satoshis >= LARGE_FUNDING_SAT and not context.features.large_channel:
        raise PeerFault("large channels are not negotiated")
    if message.push_msat > message.funding_satoshis * SAT:  # bolt2.open_channel.push
        raise PeerFault("push_msat is above the funding")
    form = format_of(channel_type)
    # bolt2.open_channel.feerate
    if not is_reasonable(message.feerate_per_kw, policy, form=form):
        raise PeerFault("feerate_per_kw is unreasonable")
    if is_fee_excessive(message.feerate_per_kw, policy, message.funding_satoshis, form=form):
        raise PeerFault("feerate_per_kw leaves too much of the channel to miners")
    _check_parameters(message, message.funding_satoshis, channel_type, policy)
    _check_points(message)
    check_upfront_script(message.upfront_shutdown_script, context.features)
    return channel_type


def _opened_type(message: OpenChannel, context: OpenContext) -> ChannelType:
    if message.channel_type is None:  # bolt2.open_channel.no_type
        raise PeerFault("open_channel without channel_type")
    channel_type = ChannelType.from_bytes(message.channel_type)
    # bolt2.open_channel.type
    if channel_type is None or not is_supported(channel_type, context.features):
        raise PeerFault("unsuitable channel_type")
    if channel_type.zero_conf and not context.allows_zero_conf:  # bolt2.open_channel.zeroconf
        raise PeerFault("unsuitable channel_type: zero-conf channels are accepted from listed peers only")
    if channel_type.scid_alias and message.channel_flags & 1:
        raise PeerFault("an announced channel with option_scid_alias in its type")
    return channel_type


def check_reserves(
    message: OpenChannel, context: OpenContext, channel_type: ChannelType, our_reserve_sat: int
) -> None:
    """Raise PeerFault unless the opener can pay the first commitment and one side is above its reserve."""
    if (
        message.channel_reserve_satoshis < context.params.dust_limit_sat
    ):  # bolt2.accept_channel.our_dust_limit
        raise PeerFault("channel_reserve_satoshis is below our dust limit")
    if not _is_affordable(
        message.funding_satoshis,
        message.push_msat,
        message.feerate_per_kw,
        channel_type,
        (our_reserve_sat, message.channel_reserve_satoshis),
    ):
        raise PeerFault(
            "the funder cannot pay for the first commitment, or both sides are below their reserve"
        )


def check_accept(ch: Channel, message: AcceptChannel, policy: ChannelAcceptanceLimits) -> None:
    """Validate accept_channel. Raises PeerFault where BOLT 2 says to fail the channel."""
    if message.temporary_channel_id != ch.channel_id:  # bolt2.accept_channel.temporary_id
        raise PeerFault("accept_channel for another channel")
    if message.channel_type != ch.type.to_bytes():  # bolt2.accept_channel.no_type, bolt2.accept_channel.type
        raise PeerFault("channel_type is not the one of open_channel")
    if message.minimum_depth > policy.max_minimum_depth:
        raise PeerFault("minimum_depth is unreasonable")
    if ch.type.zero_conf and message.minimum_depth:
        raise PeerFault("minimum_depth of a zero-conf channel is not 0")
    if message.channel_reserve_satoshis < ch.local.dust_limit_sat:  # bolt2.accept_channel.reserve
        raise PeerFault("channel_reserve_satoshis is below our dust limit")
    if ch.local.channel_reserve_sat < message.dust_limit_satoshis:  # bolt2.accept_channel.dust_limit
        raise PeerFault("dust_limit_satoshis is above the reserve")
    _check_parameters(message, ch.funding_sat, ch.type, policy)  # bolt2.accept_channel.limits
    _check_points(message)
    check_own_points(ch.local, message)
    check_upfront_script(message.upfront_shutdown_script, ch.features)
    assert ch.opening is not None, "an opening channel knows what it opens"
    most = ch.opening.max_to_self_delay
    if most is not None and message.to_self_delay > most:
        raise PeerFault(f"to_self_delay of {message.to_self_delay} blocks is above our limit of {most}")
    if not _is_affordable(
        ch.funding_sat,
        ch.opening.push_msat,
        ch.opening.feerate_per_kw,
        ch.type,
        (message.channel_reserve_satoshis, ch.local.channel_reserve_sat),
    ):
        raise PeerFault("with this reserve neither side would have anything to spend")


def _check_parameters(
    message: OpenChannel | AcceptChannel,
    funding_sat: int,
    channel_type: ChannelType,
    policy: ChannelAcceptanceLimits,
) -> None:
    """Validate the fields that open_channel and accept_channel share."""
    if message.dust_limit_satoshis < MIN_DUST_LIMIT_SAT:  # bolt2.open_channel.dust_limit
        raise PeerFault(f"dust_limit_satoshis is below {MIN_DUST_LIMIT_SAT}")
    if message.dust_limit_satoshis > policy.max_dust_limit_sat:
        raise PeerFault(f"dust_limit_satoshis is above {policy.max_dust_limit_sat}")
    # bolt2.open_channel.dust_above_reserve
    if message.dust_limit_satoshis > message.channel_reserve_satoshis and isinstance(message, OpenChannel):
        raise PeerFault("dust_limit_satoshis is above channel_reserve_satoshis")
    max_reserve_sat = max(funding_sat * policy.max_reserve_ppm // 1_000_000, policy.max_dust_limit_sat)
    if message.channel_reserve_satoshis > max_reserve_sat:
        raise PeerFault("channel_reserve_satoshis is too large")
    if message.to_self_delay > policy.max_to_self_delay:  # bolt2.open_channel.delay
        raise PeerFault("to_self_delay is unreasonable")
    # bolt2.open_channel.htlc_count
    if (
        not policy.min_accepted_htlcs
        <= message.max_accepted_htlcs
        <= format_of(channel_type).max_accepted_htlcs
    ):
        raise PeerFault("max_accepted_htlcs is unreasonable")
    if message.htlc_minimum_msat > policy.max_htlc_minimum_msat:
        raise PeerFault("htlc_minimum_msat is too large")
    if message.max_htlc_value_in_flight_msat < policy.min_htlc_value_in_flight_msat:
        raise PeerFault("max_htlc_value_in_flight_msat is too small")


def check_own_points(local: PartyParams, message: OpenChannel | AcceptChannel) -> None:
    """Raise PeerFault if the peer reuses a key of ours: keys are how we tell whose an output is."""
    for name in (
        "funding_pubkey",
        "revocation_basepoint",
        "payment_basepoint",
        "delayed_payment_basepoint",
        "htlc_basepoint",
    ):
        if getattr(message, name) == getattr(local, name):
            raise PeerFault(f"{name} is ours")


def _check_points(message: OpenChannel | AcceptChannel) -> None:
    points = (
        message.funding_pubkey,
        message.revocation_basepoint,
        message.payment_basepoint,
        message.delayed_payment_basepoint,
        message.htlc_basepoint,
        message.first_per_commitment_point,
    )
    if not all(is_valid_point(point) for point in points):  # bolt2.open_channel.points
        raise PeerFault("not a point of secp256k1")


def check_upfront_script(script: bytes | None, features: NegotiatedFeatures) -> None:
    if script and not is_standard_shutdown_script(script, features.shutdown_anysegwit, features.simple_close):
        raise PeerFault("upfront_shutdown_script has no standard form")


def _is_affordable(
    funding_sat: int,
    push_msat: int,
    feerate_per_kw: int,
    channel_type: ChannelType,
    reserves_sat: tuple[int, int],
) -> bool:
    """Whether the opener can pay the first commitment, and one output of it is above its owner's reserve.

    The reserves are the opener's and the accepter's.
    """
    opener_reserve_sat, accepter_reserve_sat = reserves_sat
    opener_sat = (funding_sat * SAT - push_msat) // SAT
    cost_sat = opener_cost_sat(format_of(channel_type), feerate_per_kw, untrimmed_count=0)
    # BOLT 2, open_channel: for the fee itself the whole balance counts, reserve included
    return opener_sat >= cost_sat and (  # bolt2.open_channel.fee
        # bolt2.open_channel.reserves
        opener_sat - cost_sat > opener_reserve_sat or push_msat // SAT > accepter_reserve_sat
    )


def remote_parameters(message: OpenChannel | AcceptChannel) -> PartyParams:
    """The peer's channel parameters, from its open_channel or accept_channel."""
    return PartyParams(
        dust_limit_sat=message.dust_limit_satoshis,
        max_htlc_value_in_flight_msat=message.max_htlc_value_in_flight_msat,
        channel_reserve_sat=message.channel_reserve_satoshis,
        htlc_minimum_msat=message.htlc_minimum_msat,
        to_self_delay=message.to_self_delay,
        max_accepted_htlcs=message.max_accepted_htlcs,
        funding_pubkey=message.funding_pubkey,
        revocation_basepoint=message.revocation_basepoint,
        payment_basepoint=message.payment_basepoint,
        delayed_payment_basepoint=message.delayed_payment_basepoint,
        htlc_basepoint=message.htlc_basepoint,
        upfront_shutdown_script=message.upfront_shutdown_script or b"",
    )
