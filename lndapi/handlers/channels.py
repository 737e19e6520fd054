"""Listing and opening channels."""

import secrets
from collections.abc import AsyncIterator, Iterable, Sequence

from lndapi.calls import serve
from lndapi.errors import LndError, NodeRefusedError, request_error, unsupported
from lndapi.handlers import channel_stages as stages
from lndapi.handlers import funding_shims, spending
from lndapi.handlers.channel_stages import ChannelStage, local_msat, remote_msat
from lndapi.handlers.peers import checked_key, is_connected
from lndapi.node import SAT, HandlerContext, short_channel_id
from lndapi.protos import lightning_pb2 as ln
from node.schema.channels import ChannelDetails, ChannelInfo, ChannelLimits, CommitmentHtlc
from node.schema.opening import ChannelOptions, ChannelRequest
from node.wire.fields import encode_bigsize

Order = ln.OpenChannelRequest | ln.BatchOpenChannel

OPENING = ("funding_signed", "funding_confirmed")  # the phases before `normal` that have a funding output
OPEN_S = 180.0  # the node gives the peer 60 s, and bitcoind its own time
LND_MIN_FUNDING_SAT = 20_000
MAX_HTLCS, MAX_MEMO_BYTES, MAX_DELAY_BLOCKS = 483, 500, 2_016
ALL_MSAT = 21_000_000 * 100_000_000 * SAT
BTC = 100_000_000
CHANNEL_TYPES = {ln.UNKNOWN_COMMITMENT_TYPE: None} | {kind: name for name, kind in stages.COMMITMENTS.items()}
ORDER_FIELDS = """node_pubkey local_funding_amount push_sat private min_htlc_msat remote_csv_delay close_address
    commitment_type remote_max_value_in_flight_msat remote_max_htlcs max_local_csv scid_alias base_fee fee_rate
    use_base_fee use_fee_rate remote_chan_reserve_sat memo zero_conf"""
OPEN_FIELDS = f"""{ORDER_FIELDS} node_pubkey_string sat_per_vbyte sat_per_byte target_conf min_confs
    spend_unconfirmed fund_max outpoints"""
NO_ALIAS = "unable to lookup peer alias: alias for node not found"
NO_CHAN_POINT_SHIM = "the node lends no keys for a funding output that others build; use psbt_shim"


@serve("lnrpc.Lightning.ChannelBalance")
async def channel_balance(node: HandlerContext, _: ln.ChannelBalanceRequest) -> ln.ChannelBalanceResponse:
    views = await node.api.channeldetails()
    opened, opening = (
        stages.in_order(views, ChannelStage.OPEN),
        stages.in_order(views, ChannelStage.PENDING_OPEN),
    )
    htlcs = [htlc for view in opened for htlc in view["htlcs"]]
    local, pending = _amount(map(local_msat, opened)), _amount(map(local_msat, opening))
    return ln.ChannelBalanceResponse(
        balance=local.sat,
        pending_open_balance=pending.sat,
        local_balance=local,
        remote_balance=_amount(map(remote_msat, opened)),
        unsettled_local_balance=_amount(h["amount_msat"] for h in htlcs if h["direction"] == "received"),
        unsettled_remote_balance=_amount(h["amount_msat"] for h in htlcs if h["direction"] == "offered"),
        pending_open_local_balance=pending,
        pending_open_remote_balance=_amount(map(remote_msat, opening)),
        custom_channel_data=_no_custom_data(opened) + _no_custom_data(opening),
    )


def _no_custom_data(views: Sequence[ChannelDetails]) -> bytes:
    """LND's framing: the number of channels, then the length of each one's Taproot Assets data."""
    return encode_bigsize(len(views)) + bytes(len(views))


def _amount(amounts_msat: Iterable[int]) -> ln.Amount:
    msat = sum(amounts_msat)
    return ln.Amount(sat=msat // SAT, msat=msat)


@serve(
    "lnrpc.Lightning.ListChannels",
    reads="active_only inactive_only public_only private_only peer peer_alias_lookup",
)
async def list_channels(node: HandlerContext, request: ln.ListChannelsRequest) -> ln.ListChannelsResponse:
    if request.active_only and request.inactive_only:
        raise request_error("either `active_only` or `inactive_only` can be set, but not both")
    if request.public_only and request.private_only:
        raise request_error("either `public_only` or `private_only` can be set, but not both")
    if len(request.peer) not in (0, 33):
        raise request_error(f"invalid `peer` key: invalid vertex length of {len(request.peer)}, want 33")
    views = [view for view in await stages.at_stage(node, ChannelStage.OPEN) if _is_wanted(view, request)]
    found = list(map(shown, views))
    if request.peer_alias_lookup:
        for each, view in zip(found, views, strict=True):
            each.peer_alias = NO_ALIAS if view["peer_alias"] is None else view["peer_alias"]
    return ln.ListChannelsResponse(channels=found)


def _is_wanted(view: ChannelDetails, request: ln.ListChannelsRequest) -> bool:
    return request.peer.hex() in ("", view["node_id"]) and not (
        (request.active_only and not view["usable"])
        or (request.inactive_only and view["usable"])
        or (request.public_only and not view["announce"])
        or (request.private_only and view["announce"])
    )


def shown(view: ChannelDetails) -> ln.Channel:
    commitment, local, remote = stages.commitment_of(view), view["local_limits"], view["remote_limits"]
    htlcs = list(map(_htlc, view["htlcs"]))
    return ln.Channel(
        active=view["usable"],
        remote_pubkey=view["node_id"],
        channel_point=view["funding_outpoint"] or "",
        chan_id=stages.chan_id(view),
        capacity=view["capacity_sat"],
        local_balance=local_msat(view) // SAT,
        remote_balance=remote_msat(view) // SAT,
        commit_fee=commitment["fee_sat"],
        commit_weight=commitment["weight"],
        fee_per_kw=commitment["feerate_per_kw"],
        unsettled_balance=sum(each.amount for each in htlcs),
        total_satoshis_sent=view["sent_total_msat"] // SAT,
        total_satoshis_received=view["received_total_msat"] // SAT,
        num_updates=commitment["number"],
        pending_htlcs=htlcs,
        csv_delay=local["to_self_delay"],
        private=not view["announce"],
        initiator=view["is_opener"],
        chan_status_flags="ChanStatusDefault",
        local_chan_reserve_sat=local["reserve_sat"],
        remote_chan_reserve_sat=remote["reserve_sat"],
        static_remote_key=view["type"] == "static_remotekey",
        lifetime=view["lifetime_s"],
        uptime=view["uptime_s"],
        close_address=view["close_address"] or "",
        commitment_type=stages.commitment_type(view),
        push_amount_sat=(view["push_msat"] or 0) // SAT,
        local_constraints=_constraints(local),
        remote_constraints=_constraints(remote),
        alias_scids=stages.alias_scids(view),
        peer_scid_alias=short_channel_id(view["remote_alias"]),
        memo=view["memo"],
        zero_conf=view["zero_conf"],
        zero_conf_confirmed_scid=short_channel_id(view["short_channel_id"]) if view["zero_conf"] else 0,
    )


def _htlc(view: CommitmentHtlc) -> ln.HTLC:
    return ln.HTLC(
        incoming=view["direction"] == "received",
        amount=view["amount_msat"] // SAT,
        hash_lock=bytes.fromhex(view["payment_hash"]),
        expiration_height=view["cltv_expiry"],
        htlc_index=view["id"],
        forwarding_channel=short_channel_id(view["forward_channel"]),
        forwarding_htlc_index=view["forward_id"] or 0,
        locked_in=view["in_both_commitments"],
    )


def _constraints(limits: ChannelLimits) -> ln.ChannelConstraints:
    return ln.ChannelConstraints(
        csv_delay=limits["to_self_delay"],
        chan_reserve_sat=limits["reserve_sat"],
        dust_limit_sat=limits["dust_limit_sat"],
        max_pending_amt_msat=limits["max_htlc_value_in_flight_msat"],
        min_htlc_msat=limits["htlc_minimum_msat"],
        max_accepted_htlcs=limits["max_accepted_htlcs"],
    )


def channel_point(view: ChannelInfo) -> str:
    """The funding outpoint (TXID:OUTPUT) of an entry of `channels`; empty without a funding transaction."""
    return view["funding_outpoint"] or ""


async def _point_of(node: HandlerContext, channel_id: str) -> ln.ChannelPoint:
    """The funding outpoint of a channel that was just opened."""
    for view in await node.api.channeldetails(channel_id=channel_id):
        if view["funding_outpoint"]:
            return stages.point_of(view["funding_outpoint"])
    raise request_error(f"the channel {channel_id} was abandoned")


@serve(
    "lnrpc.Lightning.OpenChannelSync",
    reads=OPEN_FIELDS,
    refuses={"funding_shim": "it needs the stream of OpenChannel"},
)
async def open_channel_sync(node: HandlerContext, request: ln.OpenChannelRequest) -> ln.ChannelPoint:
    if request.fund_max and request.local_funding_amount:
        raise request_error("local_funding_amount: cannot be combined with fund_max; leave one out")
    wanted = _wanted(
        request, request.node_pubkey.hex() or request.node_pubkey_string, is_all=request.fund_max
    )
    depth = spending.confirmations(request.min_confs, spend_unconfirmed=request.spend_unconfirmed)
    feerate_per_kw = await spending.requested_feerate_per_kw(
        node, request.sat_per_vbyte, request.sat_per_byte, request.target_conf
    )
    try:
        made = await node.within(OPEN_S).open(
            wanted.node_id,
            wanted.funding_sat or None,
            push_msat=wanted.push_msat,
            announce=wanted.announce,
            channel_type=wanted.channel_type,
            scid_alias=wanted.scid_alias,
            zero_conf=wanted.zero_conf,
            options=wanted.options,
            min_confirmations=depth,
            feerate_per_kw=feerate_per_kw,
            coins=spending.coins(request.outpoints),
        )
    except NodeRefusedError:
        await _explain(node, [wanted], depth)
        raise
    return await _point_of(node, made["channel_id"])


@serve(
    "lnrpc.Lightning.OpenChannel",
    reads=f"{OPEN_FIELDS} funding_shim.psbt_shim",
    refuses={"funding_shim.chan_point_shim": NO_CHAN_POINT_SHIM},
)
async def open_channel(
    node: HandlerContext, request: ln.OpenChannelRequest
) -> AsyncIterator[ln.OpenStatusUpdate]:
    """Stream the output to pay if a PSBT funds it, then the pending channel, and then the usable one."""
    shim = request.funding_shim.psbt_shim
    stream_id = shim.pending_chan_id or secrets.token_bytes(32)  # it correlates the updates
    async with node.news.listen("channel") as events:
        if shim.ListFields():
            funding = await _begin_psbt_open(node, request)
            yield ln.OpenStatusUpdate(psbt_fund=funding.ready, pending_chan_id=stream_id)
            point = await funding.signed(node)
        else:
            point = await open_channel_sync(node, request)
        pending = ln.PendingUpdate(txid=point.funding_txid_bytes, output_index=point.output_index)
        yield ln.OpenStatusUpdate(chan_pending=pending, pending_chan_id=stream_id)
        async for view in events:
            if channel_point(view) != stages.point_name(point) or view["phase"] in OPENING:
                continue
            if view["phase"] != "normal":
                raise request_error(
                    f"the channel is being closed before it has opened: {view['failure'] or view['state']}"
                )
            yield ln.OpenStatusUpdate(
                chan_open=ln.ChannelOpenUpdate(channel_point=point), pending_chan_id=stream_id
            )
            return


async def _begin_psbt_open(node: HandlerContext, request: ln.OpenChannelRequest) -> funding_shims.FundingShim:
    if request.sat_per_vbyte or request.sat_per_byte or request.target_conf:
        raise request_error("specifying fee estimation parameters is not supported for PSBT funding")
    if request.fund_max or request.outpoints or request.min_confs > 1 or request.spend_unconfirmed:
        raise request_error(
            "fund_max, outpoints, min_confs and spend_unconfirmed: the PSBT selects the inputs; leave them out"
        )
    channel = _wanted(request, request.node_pubkey.hex() or request.node_pubkey_string)
    try:
        return await funding_shims.begin(node, channel, request.funding_shim.psbt_shim)
    except NodeRefusedError:
        await _explain(node, [channel], None)
        raise


@serve(
    "lnrpc.Lightning.AbandonChannel", reads="channel_point pending_funding_shim_only i_know_what_i_am_doing"
)
async def abandon_channel(
    node: HandlerContext, request: ln.AbandonChannelRequest
) -> ln.AbandonChannelResponse:
    """Unlike LND, the node abandons no channel whose funding transaction was broadcast. Repeating it is no error."""
    if not request.i_know_what_i_am_doing and not request.pending_funding_shim_only:
        raise request_error("AbandonChannel RPC call only available in dev builds")
    name = stages.point_name(request.channel_point)
    view = await stages.channel_at(node, request.channel_point)
    if view is not None and view["phase"] != "closed":
        if not request.i_know_what_i_am_doing:  # that flag is for chan_point_shim
            raise request_error(f"channel {name} is not externally funded or not pending")
        await node.api.abandonchannel(channel_id=view["channel_id"], force=True)
    return ln.AbandonChannelResponse(status=f"channel {name} abandoned")


@serve("lnrpc.Lightning.ListAliases")
async def list_aliases(node: HandlerContext, _: ln.ListAliasesRequest) -> ln.ListAliasesResponse:
    """As in LND, the base of a zero-conf channel is its alias."""
    answer = ln.ListAliasesResponse()
    for view in await stages.at_stage(node, ChannelStage.OPEN):
        if aliases := stages.alias_scids(view):
            answer.alias_maps.add(
                base_scid=aliases[0] if view["zero_conf"] else stages.chan_id(view), aliases=aliases
            )
    return answer


@serve(
    "lnrpc.Lightning.BatchOpenChannel",
    reads="channels target_conf sat_per_vbyte min_confs spend_unconfirmed label",
    hints={
        **spending.SELECTION_HINT,
        "channels.pending_chan_id": "it names a channel only until the call returns",
    },
)
async def batch_open_channel(
    node: HandlerContext, request: ln.BatchOpenChannelRequest
) -> ln.BatchOpenChannelResponse:
    if not request.channels:
        raise request_error("specify at least one channel")
    label, wanted = spending.label(request.label), []
    for number, order in enumerate(request.channels):
        try:
            wanted.append(_wanted(order, order.node_pubkey.hex()))
        except LndError as error:
            text = f"batch funding failed: error parsing channel {number}: {error.text}"
            raise LndError(error.code, text) from error
    depth = spending.confirmations(request.min_confs, spend_unconfirmed=request.spend_unconfirmed)
    feerate_per_kw = await spending.requested_feerate_per_kw(
        node, request.sat_per_vbyte, 0, request.target_conf
    )
    try:
        made = await node.within(OPEN_S).openmany(
            channels=wanted, label=label, min_confirmations=depth, feerate_per_kw=feerate_per_kw
        )
    except NodeRefusedError:
        await _explain(node, wanted, depth)
        raise
    points = [await _point_of(node, each) for each in made["channel_ids"]]
    return ln.BatchOpenChannelResponse(
        pending_channels=[
            ln.PendingUpdate(txid=each.funding_txid_bytes, output_index=each.output_index) for each in points
        ]
    )


def _wanted(order: Order, node_id: str, *, is_all: bool = False) -> ChannelRequest:
    """Convert LND's request, in which zero means the default. With `is_all`, `funding_sat` is 0."""
    if not is_all:
        _check_amounts(order)
    if order.remote_max_htlcs > MAX_HTLCS:
        raise request_error(f"remote-max-htlcs ({order.remote_max_htlcs}) cannot be greater than {MAX_HTLCS}")
    if (size := len(order.memo.encode())) > MAX_MEMO_BYTES:
        raise request_error(f"provided memo ({order.memo}) is of length {size}, exceeds {MAX_MEMO_BYTES}")
    if order.commitment_type not in CHANNEL_TYPES:
        raise unsupported("commitment_type", "the node has ANCHORS and STATIC_REMOTE_KEY channels")
    options = ChannelOptions(
        htlc_minimum_msat=order.min_htlc_msat or None,
        max_htlc_value_in_flight_msat=min(order.remote_max_value_in_flight_msat, ALL_MSAT) or None,
        max_accepted_htlcs=order.remote_max_htlcs or None,
        to_self_delay=order.remote_csv_delay or None,
        reserve_sat=order.remote_chan_reserve_sat or None,
        max_to_self_delay=min(order.max_local_csv, MAX_DELAY_BLOCKS) or None,
        close_address=order.close_address,
        base_msat=order.base_fee if order.use_base_fee else None,
        ppm=order.fee_rate if order.use_fee_rate else None,
        memo=order.memo,
        lnd_defaults=True,
    )
    return ChannelRequest(
        node_id=checked_key(node_id),
        funding_sat=order.local_funding_amount,
        push_msat=order.push_sat * SAT,
        announce=not order.private,
        channel_type=CHANNEL_TYPES[order.commitment_type],
        scid_alias=order.scid_alias,
        zero_conf=order.zero_conf,
        options=options,
    )


def _check_amounts(order: Order) -> None:
    if not order.local_funding_amount:
        raise request_error("local funding amount must be non-zero")
    if order.push_sat >= order.local_funding_amount:
        raise request_error(
            "amount pushed to remote peer for initial state must be below the local funding amount"
        )
    if order.remote_chan_reserve_sat >= max(1, order.local_funding_amount // 5):
        raise request_error("remote channel reserve must be less than the %20 of the channel capacity")


async def _explain(
    node: HandlerContext, wanted: Sequence[ChannelRequest], min_confirmations: int | None
) -> None:
    """After a refusal by the node, raise LND's error text for the causes that clients match. None: a PSBT pays."""
    own_id = (await node.api.getinfo())["node_id"]
    for each in wanted:
        if each.funding_sat and each.funding_sat < LND_MIN_FUNDING_SAT:
            raise request_error(
                f"channel is too small, the minimum channel size is: {LND_MIN_FUNDING_SAT} SAT"
            )
        if each.node_id == own_id:
            raise request_error("cannot open channel to self")
        if each.options and (address := each.options.close_address):
            await spending.check_addresses(
                node, [address], "error parsing upfront shutdown: invalid address: "
            )
        if not await is_connected(node, each.node_id):
            raise request_error(f"peer {each.node_id} is not online")
    if min_confirmations is None:
        return
    needed_sat = sum(each.funding_sat for each in wanted)
    if needed_sat > (held_sat := await spending.available_sat(node, min_confirmations)):
        raise request_error(
            "not enough witness outputs to create funding transaction, "
            f"need {_btc(needed_sat)} only have {_btc(held_sat)} available"
        )


def _btc(sat: int) -> str:
    """As LND prints it."""
    return f"{sat // BTC}.{sat % BTC:08d} BTC" if sat % BTC else f"{sat // BTC} BTC"
