"""BOLT 2, channel establishment version 1, from the first message to the two first commitments.

    opener                                   accepter
      | -- open_channel ----------------------> |
      | <------------------ accept_channel ---- |
      |    the wallet builds the funding tx     |
      | -- funding_created -------------------> |
      | <------------------ funding_signed ---- |   store, watch
      |    store, watch, publish                |

Nothing is stored before the last line, so a disconnection forgets the channel.
"""

from msgspec.structs import replace

from node.bitcoin import transaction
from node.bitcoin.scripts import funding_script, p2wsh
from node.channel import commitments, open_checks, views
from node.channel.effects import (
    AssignChannelId,
    BuildFundingTx,
    CommandReply,
    Effects,
    PublishTx,
    SendMessage,
    StoreChannel,
    WatchFunding,
)
from node.channel.events import FundingTxBuilt
from node.channel.failing import unknown_channel_error
from node.channel.feerates import capped
from node.channel.model import (
    SAT,
    Channel,
    ChannelLifecycle,
    CommitmentTotals,
    FundingTxInfo,
    LocalCommit,
    OpeningParams,
    PeerConnectivity,
    RemoteCommit,
    Revocations,
    UpdateState,
)
from node.channel.parameters import ChannelAcceptanceLimits, OpenContext, OpenRequest, PartyParams, format_of
from node.crypto import keys as secp
from node.crypto.derivation import ChannelKeys, per_commitment_point
from node.errors import MalformedMessage, PeerFault, Refused
from node.wire import bolt2
from node.wire.features import ChannelType
from node.wire.ids import ChannelId, NodeId

MIN_DEPTH = 1  # unless the channel is zero-conf


def open_outgoing(
    request: OpenRequest, context: OpenContext, keys: ChannelKeys, policy: ChannelAcceptanceLimits
) -> tuple[Channel | None, Effects]:
    """Start opening a channel. If it is refused, there is no channel and the reply has the reason."""
    try:
        channel_type = open_checks.choose_type(
            request, context.features, allows_zero_conf=context.allows_zero_conf
        )
        open_checks.check_request(request, context, channel_type, policy)
        form = format_of(channel_type)
        feerate_per_kw = capped(request.feerate_per_kw, policy, request.funding_sat, form=form)
        request = replace(request, feerate_per_kw=feerate_per_kw)
    except Refused as why:
        return None, (CommandReply(request.command_id, str(why)),)
    local = _our_party(
        context,
        keys,
        open_checks.reserve_sat(context, request.funding_sat),
        request.funding_sat,
        channel_type,
    )
    ch = Channel(
        channel_id=request.temporary_channel_id,
        local_node_id=NodeId(secp.public_key(keys.node_secret)),
        remote_node_id=context.remote_node_id,
        chain_hash=context.params.chain_hash,
        is_opener=True,
        announce=request.announce,
        type=channel_type,
        phase=ChannelLifecycle.ACCEPT_CHANNEL,
        link=PeerConnectivity.ONLINE,
        features=context.features,
        local=local,
        remote=PartyParams(),
        funding_sat=request.funding_sat,
        minimum_depth=0,
        alias=context.alias,
        shutdown_script=context.params.shutdown_script,
        opening=OpeningParams(
            request.push_msat,
            request.feerate_per_kw,
            request.command_id,
            request.max_to_self_delay,
            allows_zero_conf=channel_type.zero_conf or _may_skip_depth(context),
        ),
        height=context.height,
        memo=request.memo,
    )
    return ch, (SendMessage(open_message(ch, request, keys)),)


def _may_skip_depth(context: OpenContext) -> bool:
    """Whether it may be zero-conf without option_zeroconf in its type, as with LDK. That needs an alias."""
    return context.allows_zero_conf and context.features.scid_alias


def open_message(ch: Channel, request: OpenRequest, keys: ChannelKeys) -> bolt2.OpenChannel:
    return bolt2.OpenChannel(
        chain_hash=ch.chain_hash,  # bolt2.open_channel.our_chain
        temporary_channel_id=ch.channel_id,
        funding_satoshis=ch.funding_sat,
        push_msat=request.push_msat,
        dust_limit_satoshis=ch.local.dust_limit_sat,
        max_htlc_value_in_flight_msat=ch.local.max_htlc_value_in_flight_msat,
        channel_reserve_satoshis=ch.local.channel_reserve_sat,
        htlc_minimum_msat=ch.local.htlc_minimum_msat,  # bolt2.open_channel.our_htlc_minimum
        feerate_per_kw=request.feerate_per_kw,
        to_self_delay=ch.local.to_self_delay,
        max_accepted_htlcs=ch.local.max_accepted_htlcs,
        funding_pubkey=ch.local.funding_pubkey,
        revocation_basepoint=ch.local.revocation_basepoint,
        payment_basepoint=ch.local.payment_basepoint,
        delayed_payment_basepoint=ch.local.delayed_payment_basepoint,
        htlc_basepoint=ch.local.htlc_basepoint,
        # bolt2.open_channel.our_first_point
        first_per_commitment_point=per_commitment_point(keys.commitment_seed, 0),
        channel_flags=int(ch.announce),  # bolt2.open_channel.our_flags
        # BOLT 2: present, if only empty, wherever channel_type is
        upfront_shutdown_script=ch.local.upfront_shutdown_script,  # bolt2.open_channel.our_script
        channel_type=ch.type.to_bytes(),  # bolt2.open_channel.our_type
    )


def open_incoming(
    message: bolt2.OpenChannel, context: OpenContext, keys: ChannelKeys, policy: ChannelAcceptanceLimits
) -> tuple[Channel | None, Effects]:
    """Accept a peer's open_channel. If it is refused, there is no channel and the effects have the error.

    The caller has already checked the limits on pending channels.
    """
    try:
        channel_type = open_checks.check_open(message, context, policy)
        reserve_sat = open_checks.reserve_sat(context, message.funding_satoshis, message.dust_limit_satoshis)
        open_checks.check_reserves(message, context, channel_type, reserve_sat)
        ch = _incoming_channel(message, context, keys, channel_type, reserve_sat)
        open_checks.check_own_points(ch.local, message)
    except PeerFault as fault:
        return None, (SendMessage(unknown_channel_error(message.temporary_channel_id, str(fault))),)
    return ch, (SendMessage(accept_message(ch, keys)),)


def _incoming_channel(
    message: bolt2.OpenChannel,
    context: OpenContext,
    keys: ChannelKeys,
    channel_type: ChannelType,
    reserve_sat: int,
) -> Channel:
    is_zero_conf = channel_type.zero_conf or _may_skip_depth(context)  # bolt2.accept_channel.our_zeroconf
    return Channel(
        channel_id=message.temporary_channel_id,
        local_node_id=NodeId(secp.public_key(keys.node_secret)),
        remote_node_id=context.remote_node_id,
        chain_hash=message.chain_hash,
        is_opener=False,
        announce=bool(message.channel_flags & 1),  # bolt2.open_channel.flags
        type=channel_type,
        phase=ChannelLifecycle.FUNDING_CREATED,
        link=PeerConnectivity.ONLINE,
        features=context.features,
        local=_our_party(context, keys, reserve_sat, message.funding_satoshis, channel_type),
        remote=open_checks.remote_parameters(message),
        funding_sat=message.funding_satoshis,
        minimum_depth=0 if is_zero_conf else max(MIN_DEPTH, context.params.minimum_depth),
        alias=context.alias,
        shutdown_script=context.params.shutdown_script,
        opening=OpeningParams(message.push_msat, message.feerate_per_kw),
        revocations=Revocations(message.first_per_commitment_point),
        height=context.height,
    )


def accept_message(ch: Channel, keys: ChannelKeys) -> bolt2.AcceptChannel:
    return bolt2.AcceptChannel(
        temporary_channel_id=ch.channel_id,  # bolt2.accept_channel.our_temporary_id
        dust_limit_satoshis=ch.local.dust_limit_sat,
        max_htlc_value_in_flight_msat=ch.local.max_htlc_value_in_flight_msat,
        channel_reserve_satoshis=ch.local.channel_reserve_sat,
        htlc_minimum_msat=ch.local.htlc_minimum_msat,
        minimum_depth=ch.minimum_depth,
        to_self_delay=ch.local.to_self_delay,
        max_accepted_htlcs=ch.local.max_accepted_htlcs,
        funding_pubkey=ch.local.funding_pubkey,
        revocation_basepoint=ch.local.revocation_basepoint,
        payment_basepoint=ch.local.payment_basepoint,
        delayed_payment_basepoint=ch.local.delayed_payment_basepoint,
        htlc_basepoint=ch.local.htlc_basepoint,
        first_per_commitment_point=per_commitment_point(keys.commitment_seed, 0),
        upfront_shutdown_script=ch.local.upfront_shutdown_script,
        channel_type=ch.type.to_bytes(),  # bolt2.accept_channel.our_type
    )


def _our_party(
    context: OpenContext, keys: ChannelKeys, reserve_sat: int, funding_sat: int, channel_type: ChannelType
) -> PartyParams:
    params = context.params
    commits = params.commit_to_shutdown_script and context.features.upfront_shutdown_script
    in_flight_msat = params.max_htlc_value_in_flight_msat
    if not context.features.splice:  # the limit is for good, and a splice may raise the capacity
        in_flight_msat = min(in_flight_msat, funding_sat * SAT)
    return PartyParams(
        dust_limit_sat=params.dust_limit_sat,
        max_htlc_value_in_flight_msat=in_flight_msat,
        channel_reserve_sat=reserve_sat,
        htlc_minimum_msat=params.htlc_minimum_msat,
        to_self_delay=params.to_self_delay,
        max_accepted_htlcs=min(params.max_accepted_htlcs, format_of(channel_type).max_accepted_htlcs),
        funding_pubkey=secp.public_key(keys.funding_secret),  # bolt2.open_channel.our_points
        revocation_basepoint=secp.public_key(keys.revocation_base_secret),
        payment_basepoint=secp.public_key(keys.payment_base_secret),
        delayed_payment_basepoint=secp.public_key(keys.delayed_payment_base_secret),
        htlc_basepoint=secp.public_key(keys.htlc_base_secret),
        upfront_shutdown_script=params.shutdown_script if commits else b"",
    )


def receive_accept(
    ch: Channel, message: bolt2.AcceptChannel, policy: ChannelAcceptanceLimits
) -> tuple[Channel, Effects]:
    """Validate accept_channel, and ask the wallet for the funding transaction."""
    if ch.phase is not ChannelLifecycle.ACCEPT_CHANNEL:
        raise PeerFault("accept_channel is not awaited")
    open_checks.check_accept(ch, message, policy)
    assert ch.opening is not None, "an opening channel knows what it opens"
    after = replace(
        ch,
        phase=ChannelLifecycle.FUNDING_TX,
        remote=open_checks.remote_parameters(message),
        minimum_depth=max(0 if ch.opening.allows_zero_conf else MIN_DEPTH, message.minimum_depth),
        revocations=replace(ch.revocations, point=message.first_per_commitment_point),
    )
    return after, (BuildFundingTx(output_script(after), ch.funding_sat),)


def output_script(ch: Channel) -> bytes:
    """The script of the funding output."""
    return p2wsh(funding_script(ch.local.funding_pubkey, ch.remote.funding_pubkey))


def funded(ch: Channel, event: FundingTxBuilt, keys: ChannelKeys) -> tuple[Channel, Effects]:
    """The wallet made the funding transaction: sign the peer's first commitment."""
    if ch.phase is not ChannelLifecycle.FUNDING_TX:
        raise Refused("no funding is awaited")
    txid = _checked_funding(ch, event)
    funding = FundingTxInfo(txid, event.output_index, event.tx, first_height=event.since_height or ch.height)
    assert ch.opening is not None, "an opening channel knows what it opens"
    ch = replace(ch, opening=replace(ch.opening, withholds_funding=event.is_withheld))
    ch = _with_first_balances(replace(ch, funding=funding))
    after, signature = sign_first(ch, keys)  # bolt2.funding_created.our_signature
    channel_id = channel_id_of(txid, event.output_index)
    after = replace(after, channel_id=channel_id, phase=ChannelLifecycle.FUNDING_SIGNED)
    return after, (
        AssignChannelId(ch.channel_id, channel_id),
        # bolt2.funding_created.our_temporary_id
        SendMessage(bolt2.FundingCreated(ch.channel_id, txid, event.output_index, signature)),
    )


def _checked_funding(ch: Channel, event: FundingTxBuilt) -> bytes:
    try:
        parsed = transaction.parse(event.tx)
    except MalformedMessage as error:
        raise Refused("the funding transaction cannot be read") from error
    if not all(spent.witness for spent in parsed.inputs):  # bolt2.funding_created.our_txid
        # BOLT 2, funding_created: a third party could change its txid, and so void the commitments
        raise Refused("the funding transaction is malleable")
    outputs, expected = parsed.outputs, transaction.TxOut(ch.funding_sat, output_script(ch))
    # bolt2.funding_created.our_output
    if not 0 <= event.output_index < len(outputs) or outputs[event.output_index] != expected:
        raise Refused("the funding transaction lacks the funding output")
    return transaction.txid_of(event.tx)


def channel_id_of(funding_txid: bytes, output_index: int) -> ChannelId:
    """BOLT 2, definition of channel_id: the output index changes the last two bytes."""
    tail = int.from_bytes(funding_txid[-2:], "big") ^ output_index  # bolt2.funding_signed.our_channel_id
    return ChannelId(funding_txid[:-2] + tail.to_bytes(2, "big"))


def _with_first_balances(ch: Channel) -> Channel:
    assert ch.opening is not None, "an opening channel knows what it opens"
    opener_msat, accepter_msat = ch.funding_sat * SAT - ch.opening.push_msat, ch.opening.push_msat
    view = (
        CommitmentTotals(opener_msat, accepter_msat)
        if ch.is_opener
        else CommitmentTotals(accepter_msat, opener_msat)
    )
    feerates = {UpdateState.COMMITTED: ch.opening.feerate_per_kw}
    return replace(ch, local_view=view, remote_view=view, feerates=feerates, push_msat=ch.opening.push_msat)


def sign_first(ch: Channel, keys: ChannelKeys) -> tuple[Channel, bytes]:
    balances = commitments.next_balances(ch, local=False)
    commitment = commitments.build(ch, views.NEXT, 0, ch.revocations.point, balances, local=False)
    signature, _ = commitments.sign(ch, keys, commitment, ch.revocations.point)
    commit = RemoteCommit(
        0, commitment.txid, balances.feerate_per_kw, balances.local_msat, balances.remote_msat
    )
    return replace(ch, remote_commit=commit), signature


def take_first(ch: Channel, keys: ChannelKeys, signature: bytes) -> Channel:
    point = per_commitment_point(keys.commitment_seed, 0)
    balances = commitments.next_balances(ch, local=True)
    commitment = commitments.build(ch, views.NEXT, 0, point, balances, local=True)
    # bolt2.funding_created.signature, bolt2.funding_signed.signature
    commitments.check_signatures(ch, commitment, point, signature, ())
    commit = LocalCommit(
        number=0,
        txid=commitment.txid,
        feerate_per_kw=balances.feerate_per_kw,
        local_msat=balances.local_msat,
        remote_msat=balances.remote_msat,
        signature=signature,
        htlc_signatures=b"",
    )
    return replace(ch, local_commit=commit, phase=ChannelLifecycle.FUNDING_CONFIRMED, opening=None)


def receive_funding_created(
    ch: Channel, message: bolt2.FundingCreated, keys: ChannelKeys
) -> tuple[Channel, Effects]:
    """As accepter, verify our first commitment, store the channel, and send funding_signed."""
    if ch.phase is not ChannelLifecycle.FUNDING_CREATED or message.temporary_channel_id != ch.channel_id:
        raise PeerFault("funding_created is not awaited")
    if message.funding_txid == bytes(32):
        raise PeerFault("funding_txid is zero")
    funding = FundingTxInfo(message.funding_txid, message.funding_output_index, first_height=ch.height)
    # bolt2.funding_signed.our_signature
    after, signature = sign_first(_with_first_balances(replace(ch, funding=funding)), keys)
    after = take_first(after, keys, message.signature)
    channel_id = channel_id_of(funding.txid, funding.output_index)
    return replace(after, channel_id=channel_id), (
        AssignChannelId(ch.channel_id, channel_id),
        StoreChannel(),  # bolt2.channel_reestablish.remember_signed
        SendMessage(bolt2.FundingSigned(channel_id, signature)),
        WatchFunding(funding.txid, funding.output_index),
    )


def receive_funding_signed(
    ch: Channel, message: bolt2.FundingSigned, keys: ChannelKeys
) -> tuple[Channel, Effects]:
    """Verify our first commitment, and only then broadcast the funding."""
    if ch.phase is not ChannelLifecycle.FUNDING_SIGNED:
        raise PeerFault("funding_signed is not awaited")
    assert ch.funding is not None, "funding_created named it"
    assert ch.opening is not None, "an opening channel knows what it opens"
    after = take_first(ch, keys, message.signature)
    replies = (
        () if ch.opening.command_id is None else (CommandReply(ch.opening.command_id, value=ch.channel_id),)
    )
    # bolt2.funding_created.our_silence, bolt2.funding_signed.publish
    publishes = () if ch.opening.withholds_funding else (PublishTx(ch.funding.tx, "funding"),)
    return after, (
        StoreChannel(),  # bolt2.channel_reestablish.remember_funded
        WatchFunding(ch.funding.txid, ch.funding.output_index),
        *publishes,
        *replies,
    )
