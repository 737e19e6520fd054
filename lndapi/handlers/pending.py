"""Channels that are opening, closing or closed."""

from lndapi.calls import serve
from lndapi.handlers import channel_stages as stages
from lndapi.handlers.channel_stages import UNRESOLVED, ChannelStage, local_msat, remote_msat
from lndapi.handlers.spending import outpoint
from lndapi.node import SAT, HandlerContext, short_channel_id
from lndapi.protos import lightning_pb2 as ln
from node.schema.channels import ChannelDetails, CloseDetails, OutputResolution

Pending = ln.PendingChannelsResponse
Summary = ln.ChannelCloseSummary

FUNDING_EXPIRY_BLOCKS = 2_016  # BOLT 2: after that, the accepter may forget the channel
OUR_COMMITMENTS = ("local", "own_old")
RESOLUTION_TYPES = {None: ln.COMMIT, "offered": ln.OUTGOING_HTLC, "received": ln.INCOMING_HTLC}


@serve("lnrpc.Lightning.PendingChannels", reads="include_raw_tx")
async def pending_channels(node: HandlerContext, request: ln.PendingChannelsRequest) -> Pending:
    views = await node.api.channeldetails()
    waiting = [
        _waiting(each, raw=request.include_raw_tx)
        for each in stages.in_order(views, ChannelStage.WAITING_CLOSE)
    ]
    forced = list(map(_force_closing, stages.in_order(views, ChannelStage.FORCE_CLOSING)))
    return Pending(
        total_limbo_balance=sum(each.limbo_balance for each in waiting)
        + sum(each.limbo_balance for each in forced),
        pending_open_channels=map(_opening, stages.in_order(views, ChannelStage.PENDING_OPEN)),
        pending_force_closing_channels=forced,
        waiting_close_channels=waiting,
    )


def _channel(view: ChannelDetails) -> Pending.PendingChannel:
    return Pending.PendingChannel(
        remote_node_pub=view["node_id"],
        channel_point=view["funding_outpoint"] or "",
        capacity=view["capacity_sat"],
        local_balance=local_msat(view) // SAT,
        remote_balance=remote_msat(view) // SAT,
        local_chan_reserve_sat=view["local_limits"]["reserve_sat"],
        remote_chan_reserve_sat=view["remote_limits"]["reserve_sat"],
        initiator=stages.opener(view),
        commitment_type=stages.commitment_type(view),
        private=not view["announce"],
        memo=view["memo"],
    )


def _opening(view: ChannelDetails) -> Pending.PendingOpenChannel:
    commitment = stages.commitment_of(view)
    return Pending.PendingOpenChannel(
        channel=_channel(view),
        commit_fee=commitment["base_fee_sat"],
        commit_weight=commitment["weight"],
        fee_per_kw=commitment["feerate_per_kw"],
        funding_expiry_blocks=view["first_height"] + FUNDING_EXPIRY_BLOCKS - view["height"],
        confirmations_until_active=max(0, view["minimum_depth"] - view["depth"]),
        confirmation_height=view["funding_height"],
    )


def _waiting(view: ChannelDetails, *, raw: bool) -> Pending.WaitingCloseChannel:
    channel, close, commitment = _channel(view), stages.close_of(view), view["commitment"]
    channel.chan_status_flags = _status_flags(view)
    commitments = Pending.Commitments()
    if commitment:
        commitments = Pending.Commitments(
            local_txid=commitment["txid"],
            remote_txid=commitment["remote_txid"],
            remote_pending_txid=commitment["remote_next_txid"] or "",
            local_commit_fee_sat=commitment["base_fee_sat"],
            remote_commit_fee_sat=commitment["remote_base_fee_sat"],
        )
    return Pending.WaitingCloseChannel(
        channel=channel,
        limbo_balance=channel.local_balance,
        commitments=commitments,
        closing_txid=close["txid"] or "",
        closing_tx_hex=close["tx"] if raw else "",
        blocks_til_close_confirmed=stages.close_depth(view) - close["depth"],
        close_height=close["height"],
    )


def _status_flags(view: ChannelDetails) -> str:
    if view["is_stale"]:
        return "ChanStatusLocalDataLoss" if view["commitment"] else "ChanStatusRestored"
    close, closer = stages.close_of(view), _closer(view)
    flags = {
        "ChanStatusBorked": close["kind"] == "local",
        "ChanStatusCommitBroadcasted": close["kind"] == "local",
        "ChanStatusCoopBroadcasted": close["kind"] == "mutual",
        "ChanStatusLocalCloseInitiator": closer in (ln.INITIATOR_LOCAL, ln.INITIATOR_BOTH),
        "ChanStatusRemoteCloseInitiator": closer in (ln.INITIATOR_REMOTE, ln.INITIATOR_BOTH),
    }
    return "|".join(name for name, is_set in flags.items() if is_set) or "ChanStatusDefault"


def _closer(view: ChannelDetails) -> ln.Initiator.ValueType:
    """The close initiator, from who began the cooperative close and whose commitment was used."""
    close = stages.close_of(view)
    by_us = {close["cooperative"]["begun_by_us"]} if close["cooperative"] else set()
    if close["kind"] not in ("mutual", "awaited"):
        by_us.add(close["kind"] in OUR_COMMITMENTS)
    if len(by_us) != 1:
        return ln.INITIATOR_BOTH if by_us else ln.INITIATOR_UNKNOWN
    return ln.INITIATOR_LOCAL if by_us.pop() else ln.INITIATOR_REMOTE


def _force_closing(view: ChannelDetails) -> Pending.ForceClosedChannel:
    """Anchors are not swept, so they count for nothing."""
    channel, close, height = _channel(view), stages.close_of(view), view["height"]
    channel.local_balance = _settled_sat(view)
    channel.local_chan_reserve_sat = channel.remote_chan_reserve_sat = 0  # a closed channel has none
    left = [each for each in close["outputs"] if each["outcome"] in UNRESOLVED]
    maturity_height = max((each["maturity_height"] for each in _balances(close)), default=0)
    return Pending.ForceClosedChannel(
        channel=channel,
        closing_txid=close["txid"] or "",
        limbo_balance=sum(each["sat"] for each in left),
        maturity_height=maturity_height,
        blocks_til_maturity=maturity_height and maturity_height - height,
        recovered_balance=sum(each["sat"] for each in close["outputs"] if each["outcome"] == "swept"),
        pending_htlcs=[
            ln.PendingHTLC(
                incoming=each["direction"] == "received",
                amount=each["sat"],
                outpoint=each["outpoint"],
                maturity_height=each["maturity_height"],
                blocks_til_maturity=each["maturity_height"] - height,
                stage=each["stage"],
            )
            for each in left
            if each["direction"]
        ],
    )


def _balances(close: CloseDetails) -> list[OutputResolution]:
    return [each for each in close["outputs"] if each["what"] in ("to_local", "to_remote")]


def _settled_sat(view: ChannelDetails) -> int:
    """Our output of the closing transaction."""
    close = stages.close_of(view)
    if close["kind"] == "mutual":
        return close["cooperative"]["local_sat"] if close["cooperative"] else 0
    return sum(each["sat"] for each in _balances(close))


@serve(
    "lnrpc.Lightning.ClosedChannels",
    reads="cooperative local_force remote_force breach funding_canceled abandoned",
)
async def closed_channels(
    node: HandlerContext, request: ln.ClosedChannelsRequest
) -> ln.ClosedChannelsResponse:
    """Of the channels that were never funded, the node keeps only its own, and it abandons none."""
    wanted = {
        Summary.COOPERATIVE_CLOSE: request.cooperative,
        Summary.LOCAL_FORCE_CLOSE: request.local_force,
        Summary.REMOTE_FORCE_CLOSE: request.remote_force,
        Summary.BREACH_CLOSE: request.breach,
        Summary.FUNDING_CANCELED: request.funding_canceled,
        Summary.ABANDONED: request.abandoned,
    }
    found = sorted(
        map(summary, await stages.at_stage(node, ChannelStage.CLOSED)), key=lambda each: each.close_height
    )
    return ln.ClosedChannelsResponse(
        channels=[each for each in found if wanted[each.close_type] or not any(wanted.values())]
    )


def summary(view: ChannelDetails) -> Summary:
    if (close := view["close"]) is None:
        return Summary(
            channel_point=view["funding_outpoint"] or "",
            chain_hash=view["chain_hash"],
            remote_pubkey=view["node_id"],
            capacity=view["capacity_sat"],
            close_type=Summary.FUNDING_CANCELED,
            open_initiator=stages.opener(view),
        )
    kinds = {"mutual": Summary.COOPERATIVE_CLOSE, "revoked": Summary.BREACH_CLOSE}
    kinds |= dict.fromkeys(OUR_COMMITMENTS, Summary.LOCAL_FORCE_CLOSE)
    delayed = (each["sat"] for each in close["outputs"] if each["what"] in ("to_local", "htlc_timeout"))
    is_over = stages.stage(view) is ChannelStage.CLOSED
    return Summary(
        channel_point=view["funding_outpoint"] or "",
        chan_id=short_channel_id(view["short_channel_id"]),
        chain_hash=view["chain_hash"],
        closing_tx_hash=close["txid"] or "",
        remote_pubkey=view["node_id"],
        capacity=view["capacity_sat"],
        close_height=close["height"],
        settled_balance=_settled_sat(view),
        time_locked_balance=sum(delayed),
        close_type=kinds.get(close["kind"], Summary.REMOTE_FORCE_CLOSE),
        open_initiator=stages.opener(view),
        close_initiator=_closer(view),
        resolutions=[
            _resolution(each) for each in close["outputs"] if is_over or each["outcome"] not in UNRESOLVED
        ],
        alias_scids=stages.alias_scids(view),
    )


def _resolution(output: OutputResolution) -> ln.Resolution:
    """Of an HTLC, CLAIMED means with the preimage, by either side."""
    outcome, is_offered = output["outcome"], output["direction"] == "offered"
    outcomes = {
        "unspent": ln.UNCLAIMED,
        "no_preimage": ln.TIMEOUT,
        "second_stage": ln.FIRST_STAGE,
        "swept": ln.TIMEOUT if is_offered else ln.CLAIMED,
        "peer": ln.CLAIMED if is_offered else ln.TIMEOUT,
    }
    return ln.Resolution(
        resolution_type=RESOLUTION_TYPES[output["direction"]],
        outcome=outcomes[outcome],
        outpoint=outpoint(output["outpoint"]),
        amount_sat=output["sat"],
        sweep_txid=output["spending_txid"] or "",
    )
