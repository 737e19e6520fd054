"""Derives what a channel is waiting for. One that is neither usable nor closed always has a wait."""

from collections.abc import Iterator
from functools import partial
from typing import assert_never

from node.bitcoin.transaction import txid_of
from node.channel import deadlines
from node.channel.model import ENDED, Channel, ChannelLifecycle, FulfillResolution, PeerConnectivity
from node.channel.updates import awaited_responses
from node.waits.wait_table import WaitKind
from node.waits.waiting import PendingWait

_OPENING = {
    ChannelLifecycle.ACCEPT_CHANNEL: WaitKind.ACCEPT_CHANNEL,
    ChannelLifecycle.FUNDING_TX: WaitKind.FUNDING_TX,
    ChannelLifecycle.FUNDING_CREATED: WaitKind.FUNDING_CREATED,
    ChannelLifecycle.FUNDING_SIGNED: WaitKind.FUNDING_SIGNED,
}


def channel_waits(ch: Channel, *, is_lsp: bool = False) -> Iterator[PendingWait]:
    """The one that best explains the channel's state comes first."""
    if ch.spent is not None and ch.spent.height:
        return
    waiting = partial(PendingWait, id=ch.channel_id, peer=ch.remote_node_id)
    if ch.dual is not None and ch.dual.attempt is not None:
        yield waiting(WaitKind.DUAL_FUNDING, number=ch.dual.attempt.number)
        if ch.phase in _OPENING:
            return
    elif ch.awaited_funding is not None and ch.link is PeerConnectivity.ONLINE and ch.phase not in ENDED:
        yield waiting(WaitKind.TX_SIGNATURES)
    match ch.phase:
        case (
            ChannelLifecycle.ACCEPT_CHANNEL
            | ChannelLifecycle.FUNDING_TX
            | ChannelLifecycle.FUNDING_CREATED
            | ChannelLifecycle.FUNDING_SIGNED
        ):
            yield waiting(_OPENING[ch.phase])
        case (
            ChannelLifecycle.FUNDING_CONFIRMED
            | ChannelLifecycle.NORMAL
            | ChannelLifecycle.SHUTTING_DOWN
            | ChannelLifecycle.NEGOTIATING
        ):
            if ch.restart.deferred_close_reason:
                yield waiting(WaitKind.DEFERRED_FORCE_CLOSE, due_height=ch.restart.grace_until_height)
            yield from _chain(ch)
            if ch.spent is None and not ch.has_peer_error:
                yield from _peer(ch, is_lsp=is_lsp)
            if ch.spent is None:
                yield from _splice(ch)
            if ch.offered or ch.received:
                yield from _htlcs(ch)
        case ChannelLifecycle.CLOSING:
            yield _close(ch)
        case ChannelLifecycle.FORCE_CLOSED if ch.spent is not None and ch.spent.kind == "mutual":
            yield _close(ch)
        case ChannelLifecycle.FORCE_CLOSED:
            is_ours = ch.spent is None or ch.spent.kind == "local"
            yield waiting(WaitKind.OUR_COMMITMENT if is_ours else WaitKind.THEIR_COMMITMENT)
        case ChannelLifecycle.DATA_LOSS:
            yield waiting(WaitKind.RECOVERY, detail="" if ch.spent is None else "a close is in the mempool")
        case ChannelLifecycle.CLOSED | ChannelLifecycle.FORGOTTEN:
            pass
        case _:
            assert_never(ch.phase)


def _chain(ch: Channel) -> Iterator[PendingWait]:
    funding, channel_id, peer = ch.funded.funding, ch.channel_id, ch.remote_node_id
    if ch.spent is not None:
        yield PendingWait(WaitKind.THEIR_COMMITMENT, channel_id, peer)
    elif not funding.height:
        wait = WaitKind.OUR_FUNDING if ch.is_opener else WaitKind.THEIR_FUNDING
        wait = WaitKind.DUAL_FUNDED_TX if ch.contributed_sat else wait
        yield PendingWait(
            wait, channel_id, peer, since_height=ch.height - ch.unconfirmed_blocks, txid=funding.txid
        )
    elif ch.depth < ch.minimum_depth:
        due_height, detail = funding.height + ch.minimum_depth - 1, f"{ch.depth} of {ch.minimum_depth}"
        yield PendingWait(WaitKind.FUNDING_DEPTH, channel_id, peer, due_height=due_height, detail=detail)


def _peer(ch: Channel, *, is_lsp: bool) -> Iterator[PendingWait]:
    channel_id, peer = ch.channel_id, ch.remote_node_id
    if ch.link is PeerConnectivity.ONLINE:
        for debt in awaited_responses(ch):
            yield PendingWait(WaitKind[debt.message.upper()], channel_id, peer, debt.commitment_number)
        if (wait := _next_message(ch)) is not None:
            yield PendingWait(wait, channel_id, peer)
    elif not ch.has_live_funding and not ch.ready.sent:
        return  # nothing needs the peer yet, and LND is silent about a channel until its funding has confirmed
    elif ch.link is PeerConnectivity.SYNCING:
        yield PendingWait(WaitKind.CHANNEL_REESTABLISH, channel_id, peer)
    else:
        is_client = is_lsp and not ch.announce  # a mobile wallet is offline most of the time
        yield PendingWait(WaitKind.CLIENT_OFFLINE if is_client else WaitKind.PEER_OFFLINE, channel_id, peer)


def _splice(ch: Channel) -> Iterator[PendingWait]:
    waiting = partial(PendingWait, id=ch.channel_id, peer=ch.remote_node_id)
    number = ch.funded.local_commit.number  # it differs between two splices
    disowned = next(
        (each for each in ch.splicing.candidates if each.splice and each.splice.is_disowned), None
    )
    if ch.quiescence is not None:
        yield waiting(
            WaitKind.SLOW_SPLICE if ch.quiescence.is_prolonged else WaitKind.QUIESCENCE, number=number
        )
    elif ch.link is PeerConnectivity.ONLINE and ch.is_stalled and disowned is None:
        yield waiting(WaitKind.SPLICE_SIGNATURES, number=number)
    if disowned is not None:
        yield waiting(WaitKind.DISOWNED_SPLICE, txid=disowned.info.txid)
    if not (candidates := [each for each in ch.splicing.candidates if not each.is_abandoned]):
        return
    if (mined := next((each.info for each in candidates if each.info.height), None)) is not None:
        detail = f"it has {max(1, ch.height - mined.height + 1)}"
        yield waiting(WaitKind.SPLICE_LOCKED, since_height=mined.height, txid=mined.txid, detail=detail)
    else:
        newest = candidates[-1].info
        yield waiting(WaitKind.SPLICE_CONFIRMATION, since_height=newest.first_height, txid=newest.txid)


def _next_message(ch: Channel) -> WaitKind | None:
    if ch.closing is not None:
        if not ch.closing.local_script:
            return WaitKind.CLOSE_ADDRESS
        if ch.offered or ch.received or not ch.has_live_funding:
            return None  # a peer may answer only once these are settled
        if ch.phase is ChannelLifecycle.NEGOTIATING or ch.awaits_retransmission:
            return WaitKind.CLOSING_FEE  # bolt2.closing_complete.our_patience
        return None if ch.closing.shutdown_received else WaitKind.SHUTDOWN
    if not ch.has_live_funding:
        return None
    if ch.phase is ChannelLifecycle.FUNDING_CONFIRMED:
        return WaitKind.CHANNEL_READY
    return (
        WaitKind.ANNOUNCEMENT_SIGNATURES
        if ch.announcement.sent and ch.announcement.remote_signatures is None
        else None
    )


def _htlcs(ch: Channel) -> Iterator[PendingWait]:
    """Of each direction, the HTLC with the earliest deadline."""
    channel_id, peer = ch.channel_id, ch.remote_node_id
    if expiries := [
        h.cltv_expiry for h in ch.offered.values() if not isinstance(h.resolution, FulfillResolution)
    ]:
        due_height = min(expiries) + deadlines.CLOSE_FOR_OFFERED_BLOCKS
        yield PendingWait(WaitKind.OFFERED_HTLC, channel_id, peer, due_height=due_height)
    due_heights = [
        htlc.cltv_expiry
        - (
            deadlines.CLOSE_FOR_KEYSEND_BLOCKS
            if htlc.is_short_keysend
            else deadlines.CLOSE_FOR_FULFILLED_BLOCKS
        )
        for htlc in ch.received.values()
        if isinstance(htlc.resolution, FulfillResolution)
    ]
    if due_heights:
        yield PendingWait(WaitKind.FULFILLED_HTLC, channel_id, peer, due_height=min(due_heights))


def _close(ch: Channel) -> PendingWait:
    closing = ch.closing
    signed = closing.txs[-1] if closing is not None and closing.txs else b""
    tx = signed if ch.spent is None else ch.spent.tx
    return PendingWait(
        WaitKind.CLOSE_CONFIRMATION,
        ch.channel_id,
        ch.remote_node_id,
        since_height=(closing.agreed_height or None) if closing is not None else None,
        txid=txid_of(tx) if tx else b"",
    )
