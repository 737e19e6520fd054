"""Channels: those that are open, and those that open and close."""

from collections.abc import AsyncIterator, Iterable

from lndapi.calls import serve
from lndapi.errors import Code, Failed, wrong
from lndapi.handlers import spending
from lndapi.handlers.peers import is_connected
from lndapi.node import SAT, Node, View, short_channel_id
from lndapi.protos import lightning_pb2 as ln

# Phases of the node's channels, by what LND calls them.
OPENING = ("accept_channel", "funding_tx", "funding_created", "funding_signed", "funding_confirmed")
CLOSING = ("shutting_down", "negotiating", "closing")
ENDED = ("force_closed", "data_loss")

COMMITMENTS = {"anchors": ln.ANCHORS, "static_remotekey": ln.STATIC_REMOTE_KEY}

OPEN_FIELDS = """node_pubkey node_pubkey_string local_funding_amount push_sat private scid_alias sat_per_vbyte
    sat_per_byte outpoints min_confs"""
OPEN_HINTS = {"target_conf": "the node estimates the feerate for its own target"}
OPEN_REFUSALS = {
    "funding_shim": "the node's wallet funds channels",
    "close_address": "our balance goes to the node's wallet",
}


@serve("lnrpc.Lightning.ChannelBalance")
async def channel_balance(node: Node, _: ln.ChannelBalanceRequest) -> ln.ChannelBalanceResponse:
    """What is in channels that are open; beside it, what is under way in them, and in those that open."""
    views = await node.ask("channels")
    normal = [view for view in views if view["phase"] == "normal"]
    opening = [view for view in views if view["phase"] in OPENING]
    local_msat = _sum(normal, "local_msat")
    return ln.ChannelBalanceResponse(
        balance=local_msat // SAT,
        pending_open_balance=_sum(opening, "local_msat") // SAT,
        local_balance=_amount(local_msat),
        remote_balance=_amount(_sum(normal, "remote_msat")),
        unsettled_local_balance=_amount(_sum(normal, "received_msat")),
        unsettled_remote_balance=_amount(_sum(normal, "offered_msat")),
        pending_open_local_balance=_amount(_sum(opening, "local_msat")),
        pending_open_remote_balance=_amount(_sum(opening, "remote_msat")),
    )


def _sum(views: Iterable[View], field: str) -> int:
    return sum(view[field] for view in views)


def _amount(msat: int) -> ln.Amount:
    return ln.Amount(sat=msat // SAT, msat=msat)


@serve(
    "lnrpc.Lightning.ListChannels",
    reads="active_only inactive_only public_only private_only peer",
    hints={"peer_alias_lookup": "peer_alias stays empty"},
)
async def list_channels(node: Node, request: ln.ListChannelsRequest) -> ln.ListChannelsResponse:
    views = await node.ask("channels", node_id=request.peer.hex() or None)
    found = (shown(view) for view in views if view["phase"] == "normal")
    return ln.ListChannelsResponse(channels=tuple(each for each in found if _is_wanted(each, request)))


def _is_wanted(channel: ln.Channel, request: ln.ListChannelsRequest) -> bool:
    return not (
        (request.active_only and not channel.active)
        or (request.inactive_only and channel.active)
        or (request.public_only and channel.private)
        or (request.private_only and not channel.private)
    )


def shown(view: View) -> ln.Channel:
    aliases = filter(None, map(short_channel_id, (view["alias"],)))
    return ln.Channel(
        active=view["usable"],
        remote_pubkey=view["node_id"],
        channel_point=channel_point(view),
        chan_id=short_channel_id(view["short_channel_id"] or view["alias"]),
        capacity=view["capacity_sat"],
        local_balance=view["local_msat"] // SAT,
        remote_balance=view["remote_msat"] // SAT,
        unsettled_balance=(view["offered_msat"] + view["received_msat"]) // SAT,
        private=not view["announce"],
        initiator=view["is_opener"],
        chan_status_flags="ChanStatusDefault",
        static_remote_key=view["type"] == "static_remotekey",
        commitment_type=_commitment(view),
        local_constraints=ln.ChannelConstraints(),
        remote_constraints=ln.ChannelConstraints(),
        alias_scids=tuple(aliases),
        peer_scid_alias=short_channel_id(view["remote_alias"]),
    )


def _commitment(view: View) -> ln.CommitmentType.ValueType:
    return COMMITMENTS.get(view["type"], ln.UNKNOWN_COMMITMENT_TYPE)


def channel_point(view: View) -> str:
    """TXID:OUTPUT; without a transaction, nothing."""
    txid = view["funding_txid"]
    return f"{txid}:{funding_output(view['channel_id'], txid)}" if txid else ""


def funding_output(channel_id: str, funding_txid: str) -> int:
    """A channel's id is its transaction's with the number of the output mixed in (BOLT 2)."""
    return int(channel_id[-4:], 16) ^ int.from_bytes(bytes.fromhex(funding_txid)[1::-1], "big")


@serve("lnrpc.Lightning.PendingChannels", hints={"include_raw_tx": "closing_tx_hex stays empty"})
async def pending_channels(node: Node, _: ln.PendingChannelsRequest) -> ln.PendingChannelsResponse:
    """Those that open, those that close, and those that were closed by force, with what is ours in them."""
    views = await node.ask("channels")
    waiting = tuple(
        ln.PendingChannelsResponse.WaitingCloseChannel(
            channel=_pending(view),
            limbo_balance=view["local_msat"] // SAT,
            commitments=ln.PendingChannelsResponse.Commitments(),
            closing_txid=view["closing_txid"] or "",
        )
        for view in views
        if view["phase"] in CLOSING
    )
    ended = tuple(
        ln.PendingChannelsResponse.ForceClosedChannel(
            channel=_pending(view),
            limbo_balance=view["local_msat"] // SAT,
            closing_txid=view["closing_txid"] or "",
        )
        for view in views
        if view["phase"] in ENDED
    )
    return ln.PendingChannelsResponse(
        total_limbo_balance=sum(
            view["local_msat"] // SAT for view in views if view["phase"] in (*CLOSING, *ENDED)
        ),
        pending_open_channels=tuple(
            ln.PendingChannelsResponse.PendingOpenChannel(channel=_pending(view))
            for view in views
            if view["phase"] in OPENING
        ),
        pending_force_closing_channels=ended,
        waiting_close_channels=waiting,
    )


def _pending(view: View) -> ln.PendingChannelsResponse.PendingChannel:
    return ln.PendingChannelsResponse.PendingChannel(
        remote_node_pub=view["node_id"],
        channel_point=channel_point(view),
        capacity=view["capacity_sat"],
        local_balance=view["local_msat"] // SAT,
        remote_balance=view["remote_msat"] // SAT,
        initiator=ln.INITIATOR_LOCAL if view["is_opener"] else ln.INITIATOR_REMOTE,
        commitment_type=_commitment(view),
        private=not view["announce"],
    )


@serve("lnrpc.Lightning.OpenChannelSync", reads=OPEN_FIELDS, hints=OPEN_HINTS, refuses=OPEN_REFUSALS)
async def open_channel_sync(node: Node, request: ln.OpenChannelRequest) -> ln.ChannelPoint:
    """Without `sat_per_vbyte` the node chooses the fee of its transaction."""
    spending.check_min_confs(request.min_confs)
    node_id = request.node_pubkey.hex() or request.node_pubkey_string
    if not await is_connected(node, node_id):
        raise Failed(Code.FAILED_PRECONDITION, f"peer {node_id} is not online")
    if request.local_funding_amount <= 0 or request.push_sat < 0:
        raise wrong("local_funding_amount: more than nothing is needed")
    made = await node.ask(
        "open",
        node_id=node_id,
        funding_sat=request.local_funding_amount,
        push_msat=request.push_sat * SAT,
        announce=not request.private,
        scid_alias=request.scid_alias,
        **spending.rate(request.sat_per_vbyte, request.sat_per_byte),
        **spending.coins(request.outpoints),
    )
    txid = made["funding_txid"]
    return ln.ChannelPoint(
        funding_txid_bytes=bytes.fromhex(txid)[::-1], output_index=funding_output(made["channel_id"], txid)
    )


@serve("lnrpc.Lightning.OpenChannel", reads=OPEN_FIELDS, hints=OPEN_HINTS, refuses=OPEN_REFUSALS)
async def open_channel(node: Node, request: ln.OpenChannelRequest) -> AsyncIterator[ln.OpenStatusUpdate]:
    """That its transaction is sent, and that the channel can be used."""
    async with node.news.listen("channel") as events:
        point = await open_channel_sync(node, request)
        txid, output = point.funding_txid_bytes, point.output_index
        yield ln.OpenStatusUpdate(chan_pending=ln.PendingUpdate(txid=txid, output_index=output))
        async for view in events:
            if view["phase"] == "normal" and channel_point(view) == f"{txid[::-1].hex()}:{output}":
                yield ln.OpenStatusUpdate(chan_open=ln.ChannelOpenUpdate(channel_point=point))
                return
