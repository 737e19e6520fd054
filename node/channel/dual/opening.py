"""open_channel2 and accept_channel2. They are checked as the messages of version 1 that they correspond to.

opener                                   accepter
  | -- open_channel2 ---------------------> |    the wallet may contribute
  | <----------------- accept_channel2 ---- |
  |    the wallet contributes               |
  | <---- tx_add_input ... tx_complete ---> |
  | <--------- commitment_signed ---------> |    stored from here on
  | <----------- tx_signatures -----------> |    watch, publish
"""

from typing import TypeVar

from msgspec.structs import asdict, replace

from node.channel import opening
from node.channel.dual import attempts
from node.channel.dual.model import DualFunding, FundingAttempt, FundingParams
from node.channel.effects import AssignChannelId, Effects, SendMessage
from node.channel.failing import unknown_channel_error
from node.channel.interactive.model import Contribution
from node.channel.model import Channel, UpdateState
from node.channel.parameters import MIN_FEERATE_PER_KW, ChannelAcceptanceLimits, OpenContext, OpenRequest
from node.crypto.derivation import ChannelKeys, per_commitment_point
from node.crypto.hashes import sha256
from node.crypto.keys import public_key
from node.errors import PeerFault
from node.wire import bolt2
from node.wire.codec import Message
from node.wire.ids import ChannelId

M = TypeVar("M", bound=Message)


def channel_id_of(basepoint: bytes, other: bytes = bytes(33)) -> ChannelId:
    """From both revocation basepoints; the temporary id is from the opener's alone."""
    return ChannelId(sha256(b"".join(sorted((basepoint, other)))))  # bolt2.open_channel2.channel_id


def open_outgoing(
    request: OpenRequest,
    context: OpenContext,
    funding_params: FundingParams,
    feerate_per_kw: int,
    keys: ChannelKeys,
    policy: ChannelAcceptanceLimits,
) -> tuple[Channel | None, Effects]:
    """As `opening.open_outgoing`. `feerate_per_kw` is that of the funding transaction."""
    temporary_id = channel_id_of(public_key(keys.revocation_base_secret))
    request = replace(request, temporary_channel_id=temporary_id)
    ch, effects = opening.open_outgoing(request, _as_version_1(context), keys, policy)
    if ch is None:
        return None, effects
    attempt = FundingAttempt(
        number=1,
        is_initiator=True,
        feerate_per_kw=feerate_per_kw,
        locktime=ch.height,
        max_fee_sat=funding_params.max_fee_sat,
    )
    ch = _dual(ch, context, DualFunding(terms=funding_params, attempt=attempt, command_id=request.command_id))
    message = _convert_message(
        opening.open_message(ch, request, keys),
        bolt2.OpenChannel2,  # bolt2.open_channel2.our_fields
        funding_feerate_perkw=feerate_per_kw,
        commitment_feerate_perkw=ch.feerates[UpdateState.COMMITTED],
        locktime=attempt.locktime,
        second_per_commitment_point=per_commitment_point(keys.commitment_seed, 1),
        push_msat=request.push_msat or None,
    )
    return ch, (SendMessage(message),)


def open_incoming(
    message: bolt2.OpenChannel2,
    context: OpenContext,
    funding_params: FundingParams,
    keys: ChannelKeys,
    policy: ChannelAcceptanceLimits,
) -> tuple[Channel | None, Effects]:
    """As `opening.open_incoming`. If we contribute, accept_channel2 waits for the wallet."""
    if not context.features.dual_fund:
        return _refuse_open(message, "option_dual_fund is not negotiated")
    if message.funding_feerate_perkw < MIN_FEERATE_PER_KW:  # bolt2.open_channel2.feerate
        return _refuse_open(message, f"funding_feerate_perkw is below {MIN_FEERATE_PER_KW}")
    dust_limits = message.dust_limit_satoshis, context.params.dust_limit_sat
    offer = _convert_message(
        message,
        bolt2.OpenChannel,  # bolt2.open_channel2.as_version_1
        push_msat=message.push_msat or 0,
        feerate_per_kw=message.commitment_feerate_perkw,
        channel_reserve_satoshis=attempts.reserve_sat(message.funding_satoshis, max(dust_limits)),
    )
    ch, effects = opening.open_incoming(offer, _as_version_1(context), keys, policy)
    if ch is None:
        return None, effects
    attempt = FundingAttempt(
        number=1,
        is_initiator=False,
        feerate_per_kw=message.funding_feerate_perkw,
        locktime=message.locktime,
        max_fee_sat=funding_params.max_fee_sat,
        remote_sat=message.funding_satoshis,
    )
    most_sat = policy.admission.capped_sat(ch.remote_node_id, attempts.max_capacity_sat(ch, policy))
    room_sat = max(0, most_sat - message.funding_satoshis)
    # the opener of a zero-conf channel could not trust our inputs, and a locktime could hold them for years
    is_fit = ch.minimum_depth and message.locktime <= ch.height + 1
    funding_params = replace(
        funding_params, amount_sat=min(funding_params.amount_sat, room_sat) if is_fit else 0
    )
    requires_confirmed = bool(message.require_confirmed_inputs)
    ch = _dual(
        ch,
        context,
        DualFunding(terms=funding_params, attempt=attempt, peer_requires_confirmed=requires_confirmed),
    )
    return (ch, (attempts.ask_wallet(ch),)) if funding_params.amount_sat else accept(ch, Contribution(), keys)


def accept(ch: Channel, contribution: Contribution, keys: ChannelKeys) -> tuple[Channel, Effects]:
    """Send accept_channel2, with or without a contribution."""
    dual, attempt = attempts.current(ch)
    funding_params = dual.terms if contribution.inputs else FundingParams()
    ch = replace(
        ch, dual=replace(dual, terms=funding_params), funding_sat=ch.funding_sat + funding_params.amount_sat
    )
    message = _convert_message(
        opening.accept_message(ch, keys),
        bolt2.AcceptChannel2,  # bolt2.accept_channel2.our_fields
        funding_satoshis=funding_params.amount_sat,
        second_per_commitment_point=per_commitment_point(keys.commitment_seed, 1),
        require_confirmed_inputs=attempts.requires_confirmed(ch) or None,
    )
    ch, assigned = _with_channel_id(ch)
    ch, _ = attempts.construct(attempts.updated(ch, replace(attempt, contribution=contribution)), keys)
    return ch, (assigned, SendMessage(message))


def receive_accept(
    ch: Channel, message: bolt2.AcceptChannel2, policy: ChannelAcceptanceLimits
) -> tuple[Channel, Effects]:
    """Validate accept_channel2, and ask for the funding. The answer to that is Contributed."""
    dual, attempt = attempts.current(ch)
    capacity_sat = ch.funding_sat + message.funding_satoshis
    if capacity_sat > attempts.max_capacity_sat(ch, policy):
        raise PeerFault(
            f"funding_satoshis would make the channel larger than {attempts.max_capacity_sat(ch, policy)}"
        )
    dust_limit_sat = max(message.dust_limit_satoshis, ch.local.dust_limit_sat)
    answer = _convert_message(
        message,
        bolt2.AcceptChannel,  # bolt2.accept_channel2.as_version_1
        channel_reserve_satoshis=attempts.reserve_sat(ch.funding_sat, dust_limit_sat),
    )
    ch, funds = opening.receive_accept(ch, answer, policy)
    attempt = replace(attempt, remote_sat=message.funding_satoshis)
    dual = replace(dual, attempt=attempt, peer_requires_confirmed=bool(message.require_confirmed_inputs))
    ch, assigned = _with_channel_id(replace(ch, dual=dual, funding_sat=capacity_sat))
    return ch, (assigned, *funds)


def _as_version_1(context: OpenContext) -> OpenContext:
    params = replace(context.params, reserve_ppm=attempts.RESERVE_PPM, reserve_sat=None)
    return replace(context, params=params, features=replace(context.features, dual_fund=False))


def _dual(ch: Channel, context: OpenContext, dual: DualFunding) -> Channel:
    assert ch.opening is not None, "an opening channel knows what it opens"
    return replace(
        ch,
        dual=dual,
        features=context.features,
        # the capacity is not known yet, so it cannot cap this
        local=replace(ch.local, max_htlc_value_in_flight_msat=context.params.max_htlc_value_in_flight_msat),
        opening=replace(ch.opening, command_id=None),
        feerates={UpdateState.COMMITTED: ch.opening.feerate_per_kw},
        push_msat=ch.opening.push_msat,
    )


def _with_channel_id(ch: Channel) -> tuple[Channel, AssignChannelId]:
    channel_id = channel_id_of(ch.local.revocation_basepoint, ch.remote.revocation_basepoint)
    return replace(ch, channel_id=channel_id), AssignChannelId(ch.channel_id, channel_id)


def _refuse_open(message: bolt2.OpenChannel2, reason: str) -> tuple[None, Effects]:
    return None, (SendMessage(unknown_channel_error(message.temporary_channel_id, reason)),)


def _convert_message(message: Message, kind: type[M], **others: object) -> M:
    """A message of the other version, with the fields that both have."""
    return kind(
        **{name: value for name, value in asdict(message).items() if name in kind.__struct_fields__} | others
    )
