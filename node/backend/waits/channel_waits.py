"""Derives what a channel is waiting for. One that is neither usable nor closed always has a wait."""

from collections.abc import Iterator
from functools import partial
from typing import assert_never

from node.backend.wait_table import Wait
from node.backend.waits.waiting import Waiting
from node.bitcoin.transaction import txid
from node.channel import deadlines
from node.channel.model import Channel, Fulfilled, Link, Phase
from node.channel.updates import debts

_OPENING = {
    Phase.ACCEPT_CHANNEL: Wait.ACCEPT_CHANNEL,
    Phase.FUNDING_TX: Wait.FUNDING_TX,
    Phase.FUNDING_CREATED: Wait.FUNDING_CREATED,
    Phase.FUNDING_SIGNED: Wait.FUNDING_SIGNED,
}


def channel_waits(ch: Channel, *, is_lsp: bool = False) -> Iterator[Waiting]:
    """The one that best explains the channel's state comes first."""
    if ch.spent is not None and ch.spent.height:
        return
    waiting = partial(Waiting, id=ch.channel_id, peer=ch.remote_node_id)
    match ch.phase:
        case Phase.ACCEPT_CHANNEL | Phase.FUNDING_TX | Phase.FUNDING_CREATED | Phase.FUNDING_SIGNED:
            yield waiting(_OPENING[ch.phase])
        case Phase.FUNDING_CONFIRMED | Phase.NORMAL | Phase.SHUTTING_DOWN | Phase.NEGOTIATING:
            if ch.restart.deferred_close_reason:
                yield waiting(Wait.DEFERRED_FORCE_CLOSE, due_height=ch.restart.grace_until_height)
            yield from _chain(ch)
            if ch.spent is None and not ch.has_peer_error:
                yield from _peer(ch, is_lsp=is_lsp)
            if ch.offered or ch.received:
                yield from _htlcs(ch)
        case Phase.CLOSING:
            yield _close(ch)
        case Phase.FORCE_CLOSED if ch.spent is not None and ch.spent.kind == "mutual":
            yield _close(ch)
        case Phase.FORCE_CLOSED:
            is_ours = ch.spent is None or ch.spent.kind == "local"
            yield waiting(Wait.OUR_COMMITMENT if is_ours else Wait.THEIR_COMMITMENT)
        case Phase.DATA_LOSS:
            yield waiting(Wait.RECOVERY, detail="" if ch.spent is None else "a close is in the mempool")
        case Phase.CLOSED | Phase.FORGOTTEN:
            pass
        case _:
            assert_never(ch.phase)


def _chain(ch: Channel) -> Iterator[Waiting]:
    funding, channel_id, peer = ch.funded.funding, ch.channel_id, ch.remote_node_id
    if ch.spent is not None:
        yield Waiting(Wait.THEIR_COMMITMENT, channel_id, peer)
    elif not funding.height:
        wait = Wait.OUR_FUNDING if ch.is_opener else Wait.THEIR_FUNDING
        yield Waiting(wait, channel_id, peer, since_height=funding.first_height, txid=funding.txid)
    elif ch.depth < ch.minimum_depth:
        due_height, detail = funding.height + ch.minimum_depth - 1, f"{ch.depth} of {ch.minimum_depth}"
        yield Waiting(Wait.FUNDING_DEPTH, channel_id, peer, due_height=due_height, detail=detail)


def _peer(ch: Channel, *, is_lsp: bool) -> Iterator[Waiting]:
    channel_id, peer = ch.channel_id, ch.remote_node_id
    if ch.link is Link.ONLINE:
        for debt in debts(ch):
            yield Waiting(Wait[debt.message.upper()], channel_id, peer, debt.commitment_number)
        if (wait := _next_message(ch)) is not None:
            yield Waiting(wait, channel_id, peer)
    elif not ch.has_live_funding and not ch.ready.sent:
        return  # nothing needs the peer yet, and LND is silent about a channel until its funding has confirmed
    elif ch.link is Link.SYNCING:
        yield Waiting(Wait.CHANNEL_REESTABLISH, channel_id, peer)
    else:
        is_client = is_lsp and not ch.announce  # a mobile wallet is offline most of the time
        yield Waiting(Wait.CLIENT_OFFLINE if is_client else Wait.PEER_OFFLINE, channel_id, peer)


def _next_message(ch: Channel) -> Wait | None:
    if ch.closing is not None:
        if not ch.closing.local_script:
            return Wait.CLOSE_ADDRESS
        if ch.offered or ch.received or not ch.has_live_funding:
            return None  # a peer may answer only once these are settled
        if ch.phase is Phase.NEGOTIATING:
            return Wait.CLOSING_FEE  # bolt2.closing_complete.our_patience
        return None if ch.closing.shutdown_received else Wait.SHUTDOWN
    if not ch.has_live_funding:
        return None
    if ch.phase is Phase.FUNDING_CONFIRMED:
        return Wait.CHANNEL_READY
    return (
        Wait.ANNOUNCEMENT_SIGNATURES
        if ch.announcement.sent and ch.announcement.remote_signatures is None
        else None
    )


def _htlcs(ch: Channel) -> Iterator[Waiting]:
    """Of each direction, the HTLC with the earliest deadline."""
    channel_id, peer = ch.channel_id, ch.remote_node_id
    if expiries := [h.cltv_expiry for h in ch.offered.values() if not isinstance(h.resolution, Fulfilled)]:
        due_height = min(expiries) + deadlines.CLOSE_FOR_OFFERED_BLOCKS
        yield Waiting(Wait.OFFERED_HTLC, channel_id, peer, due_height=due_height)
    due_heights = [
        htlc.cltv_expiry
        - (
            deadlines.CLOSE_FOR_KEYSEND_BLOCKS
            if htlc.is_short_keysend
            else deadlines.CLOSE_FOR_FULFILLED_BLOCKS
        )
        for htlc in ch.received.values()
        if isinstance(htlc.resolution, Fulfilled)
    ]
    if due_heights:
        yield Waiting(Wait.FULFILLED_HTLC, channel_id, peer, due_height=min(due_heights))


def _close(ch: Channel) -> Waiting:
    closing = ch.closing
    signed = closing.txs[-1] if closing is not None and closing.txs else b""
    tx = signed if ch.spent is None else ch.spent.tx
    return Waiting(
        Wait.CLOSE_CONFIRMATION,
        ch.channel_id,
        ch.remote_node_id,
        since_height=(closing.agreed_height or None) if closing is not None else None,
        txid=txid(tx) if tx else b"",
    )
