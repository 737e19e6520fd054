"""Handles chain events for a channel: funding confirmed or spent, reorgs, and HTLC deadlines."""

from collections.abc import Iterator

from msgspec.structs import replace

from node.bitcoin import transaction
from node.bitcoin.scripts import p2wsh, to_local
from node.channel import commitments, deadlines, events, views
from node.channel.closing.shutdown import bump_or_force_close, negotiation_timeout_reason
from node.channel.effects import (
    ChannelFullyClosed,
    DataLossDetected,
    Effects,
    ForceClosed,
    HtlcFailed,
    PublishTx,
    ReceivedHtlcRemoved,
    SendMessage,
    StoreChannel,
)
from node.channel.failing import error, force_close, forget, mark_force_closed, rebroadcast_commitment, warn
from node.channel.fundings import fundings
from node.channel.limits import max_write_off_msat
from node.channel.model import (
    ENDED,
    OPENING,
    UPDATING,
    Channel,
    ChannelLifecycle,
    FulfillResolution,
    PeerConnectivity,
    UpdateState,
)
from node.channel.onchain import spends
from node.channel.onchain.spends import funding_spent_by
from node.channel.opening import output_script
from node.channel.parameters import ChannelAcceptanceLimits
from node.channel.reestablish import drop_unsigned, outdated
from node.crypto.derivation import ChannelKeys, per_commitment_point
from node.crypto.hashes import sha256
from node.crypto.keys import verify

# Kinds of funding spends from which we cannot recover all our funds.
LOSSES = frozenset({"own_old", "future", "unknown"})  # bolt5.theirs.lost
COINBASE_MATURITY = 100  # consensus: confirmations before a coinbase output can be spent

_LOW_24_BITS = (1 << 24) - 1
_FORGETTABLE = (
    frozenset(ChannelLifecycle)
    - OPENING
    - {ChannelLifecycle.DATA_LOSS, ChannelLifecycle.CLOSED, ChannelLifecycle.FORGOTTEN}
)


def funding_confirmed(ch: Channel, event: events.FundingConfirmed) -> tuple[Channel, Effects]:
    """Record the confirmation, or forget the channel if the output is not the agreed one."""
    if (
        ch.phase in OPENING
        or ch.phase in {ChannelLifecycle.CLOSED, ChannelLifecycle.FORGOTTEN}
        or ch.funding is None
    ):
        return ch, ()
    # bolt2.channel_ready.our_funding
    if (event.script, event.amount_sat) != (output_script(ch), ch.funding_sat):
        return wrong_funding(ch)
    funding = replace(ch.funding, height=event.height, tx_index=event.tx_index, tx=b"")
    is_coinbase = event.tx_index == 0
    depth = max(ch.minimum_depth, COINBASE_MATURITY) if is_coinbase else ch.minimum_depth
    return replace(ch, funding=funding, minimum_depth=depth, height=max(ch.height, event.height)), (
        StoreChannel(),
    )


def wrong_funding(ch: Channel) -> tuple[Channel, Effects]:
    after, effects = forget(ch, "the funding output is not what was agreed")
    return after, (*effects, *_void_htlcs(ch))


def is_foreign_output(ch: Channel, spend: bytes) -> bool:
    """Whether this confirmed spend shows that the peer's funding_created named some other output.

    One that confirmed before the open is never checked, and its spend must not pass for proof of data loss.
    """
    if ch.is_opener or ch.contributed_sat is not None or ch.splicing.index or ch.local_commit is None:
        return False
    return not ch.funded.funding.height and not is_signed_by_us(ch, spend)


def funding_double_spent(ch: Channel) -> tuple[Channel, Effects]:
    return close_unfunded(ch, "the funding transaction was double-spent")


def close_unfunded(ch: Channel, reason: str) -> tuple[Channel, Effects]:
    """Close the channel but keep its row, so that no backup recovers it."""
    if ch.phase in OPENING or ch.phase in {ChannelLifecycle.CLOSED, ChannelLifecycle.FORGOTTEN} or ch.depth:
        return ch, ()
    sends = () if ch.link is PeerConnectivity.OFFLINE else (SendMessage(error(ch, reason)),)
    after = replace(ch, phase=ChannelLifecycle.CLOSED, failure=reason, spent=None)
    return after, (StoreChannel(), *sends, *_void_htlcs(ch), ChannelFullyClosed())


def _void_htlcs(ch: Channel) -> Effects:
    """Fail all HTLCs, since no commitment can confirm. Only a zero-conf channel can have any."""
    unanswered = (h.id for h in ch.offered.values() if not isinstance(h.resolution, FulfillResolution))
    failed = [HtlcFailed(htlc_id, b"") for htlc_id in unanswered if htlc_id not in ch.given_up]
    return (*failed, *(ReceivedHtlcRemoved(htlc_id, fulfilled=False) for htlc_id in ch.received))


def funding_unconfirmed(ch: Channel) -> tuple[Channel, Effects]:
    """Handle a reorg of the funding. The opener may now double-spend it."""
    if ch.funding is None or not ch.funding.height:
        return ch, ()
    first_height = ch.funding.earliest_height if ch.is_recovered else ch.height  # its rescan may not be over
    funding = replace(ch.funding, height=0, tx_index=0, first_height=first_height)
    # the announced short channel id is void; the next one needs new signatures
    announcement = replace(ch.announcement, sent=False, remote_signatures=None)
    return replace(ch, funding=funding, announcement=announcement), (StoreChannel(),)


def funding_spent(ch: Channel, event: events.FundingSpent, kind: str, number: int) -> tuple[Channel, Effects]:
    """Handle a spend of a funding output that is no splice. A confirmed spend ends the channel.

    The peer's commitment in the mempool only stops new HTLCs, since it may be evicted. Ours ends the channel
    at once: one more update would revoke it.
    """
    after, effects = _on_funding_spent(
        replace(ch, spent=funding_spent_by(ch, kind, number, event)), kind, event
    )
    if kind == "local" and ch.phase not in ENDED:
        # The database does not know that we broadcast it. It is stale, although this channel's state is the last.
        after = replace(after, restart=replace(after.restart, grace_until_height=0))
        return after, (*effects, DataLossDetected(was_known=ch.restart.is_old_copy))
    if (ch.restart.is_old_copy and ch.phase in ENDED) or not proves_data_loss(ch, kind, number):
        return after, effects
    after, more = outdated(after)
    return after, effects + more


def proves_data_loss(ch: Channel, kind: str, number: int) -> bool:
    """Whether we signed the spend in a state newer than the database's. Every spend needs our signature."""
    if ch.local_commit is None:
        return False
    if kind in {"mutual", "unknown"}:  # no close is signed before a shutdown, or while there are HTLCs
        # `must_fail` HTLCs prove nothing: the peer can add one after reconnecting, while it has our close
        # signature
        return ch.closing is None or bool(ch.offered) or any(not h.must_fail for h in ch.received.values())
    if kind == "future":  # by its number: an unknown txid alone proves nothing
        return number > (ch.remote_next or ch.funded.remote_commit).number
    return kind == "own_old" and number > ch.local_commit.number


def _on_funding_spent(ch: Channel, kind: str, event: events.FundingSpent) -> tuple[Channel, Effects]:
    reason = f"the funding output was spent by a transaction of kind {kind}"
    if is_loss := bool(event.height) and kind in LOSSES:  # bolt5.general.unknown_spend
        reason += ": money of this channel may be lost"
    if ch.phase in ENDED or (kind == "mutual" and ch.phase is ChannelLifecycle.CLOSING):
        return ch, (StoreChannel(), ForceClosed(reason)) if is_loss else (StoreChannel(),)
    if kind == "mutual":  # both sides signed it, so either may rebroadcast it
        return replace(ch, phase=ChannelLifecycle.CLOSING), (
            StoreChannel(),
            PublishTx(event.tx, "mutual close"),
        )
    if not event.height and kind != "local":
        return ch, (StoreChannel(),)
    after, dropped = mark_force_closed(
        ch, ChannelLifecycle.FORCE_CLOSED, reason
    )  # bolt5.general.funding_spent
    return after, (StoreChannel(), *dropped, ForceClosed(reason))


# bolt5.general.reorganisation
def funding_unspent(ch: Channel, keys: ChannelKeys) -> tuple[Channel, Effects]:
    """Handle a close that left the chain and the mempool: broadcast our own."""
    if ch.spent is None or ch.phase in {ChannelLifecycle.CLOSED, ChannelLifecycle.FORGOTTEN}:
        return ch, ()
    gone, ch = ch.spent, replace(ch, spent=None)
    if gone.kind == "mutual":
        return ch, (StoreChannel(), PublishTx(gone.tx, "mutual close"))
    return ch, (StoreChannel(), *rebroadcast_commitment(ch, keys))


def is_signed_by_us(ch: Channel, tx: bytes, outpoint: tuple[bytes, int] | None = None) -> bool:
    """Whether a funding spend carries our signature, which a third party cannot forge."""
    amounts_sat = {each.outpoint: each.sat for each in fundings(ch) if outpoint in {None, each.outpoint}}
    for index, each in enumerate(transaction.parse(tx).inputs):
        # the signature also fits our script nested in P2SH, which is no funding output and gives another txid
        if each.outpoint in amounts_sat and each.witness and not each.script_sig:
            digest = transaction.sighash(tx, index, each.witness[-1] or b"\0", amounts_sat[each.outpoint])
            signatures = map(transaction.compact_signature, each.witness[1:3])
            if any(verify(ch.local.funding_pubkey, digest, signature) for signature in signatures):
                return True
    return False


def classify(ch: Channel, tx: bytes, keys: ChannelKeys) -> tuple[str, int]:
    """Return the kind of a funding spend, and its commitment number."""
    txid = transaction.txid_of(tx)
    known = (
        ("local", ch.local_commit),
        ("remote", ch.remote_commit),
        ("remote_next", ch.remote_next),  # bolt2.channel_reestablish.not_lost
    )
    for kind, commit in known:
        if commit is not None and commit.txid == txid:
            return kind, commit.number
    number = commitment_number(ch, tx)
    if number is None:
        return ("mutual" if _is_close(ch, tx) else "unknown"), 0
    if _is_own(ch, tx, number, keys):
        return "own_old", number
    # after a total data loss, any commitment of the peer counts as newer than our state
    is_known = ch.remote_commit is not None and number < ch.remote_commit.number
    return ("revoked" if is_known else "future"), number


def _is_own(ch: Channel, tx: bytes, number: int, keys: ChannelKeys) -> bool:
    """Whether a commitment is ours: only ours pay to our delayed key or the peer's static key."""
    points = commitments.points(ch, per_commitment_point(keys.commitment_seed, number), local=True)
    delayed = to_local(points.revocation, ch.remote.to_self_delay, points.holder_delayed)
    own = [p2wsh(delayed)]
    if (
        ch.remote.payment_basepoint != ch.local.payment_basepoint
    ):  # else the peer's commitments pay to it as well
        own.append(ch.form.to_remote(ch.remote.payment_basepoint)[1])
    return any(output.script in own for output in transaction.parse(tx).outputs)


def commitment_number(ch: Channel, tx: bytes) -> int | None:
    """The obscured commitment number (BOLT 3); None if the transaction is not a commitment."""
    parsed = transaction.parse(tx)
    sequence = parsed.inputs[0].sequence
    if sequence >> 24 != 0x80 or parsed.locktime >> 24 != 0x20:
        return None
    opener, accepter = (ch.local, ch.remote) if ch.is_opener else (ch.remote, ch.local)
    factor = int.from_bytes(sha256(opener.payment_basepoint + accepter.payment_basepoint)[-6:], "big")
    return ((sequence & _LOW_24_BITS) << 24 | parsed.locktime & _LOW_24_BITS) ^ factor


def _is_close(ch: Channel, tx: bytes) -> bool:
    """Whether it is a mutual close, including one that the peer completed without telling us."""
    if ch.closing is None:
        return False
    known = {output.script for close in ch.closing.txs for output in transaction.parse(close).outputs}
    known |= {ch.closing.local_script, ch.closing.remote_script}
    unknown_count = sum(output.script not in known for output in transaction.parse(tx).outputs)
    # The peer may have changed its script since. After our shutdown we sign no splice, so it can only be a close.
    return not unknown_count or (unknown_count == 1 and ch.closing.shutdown_sent and is_signed_by_us(ch, tx))


def block(
    ch: Channel, event: events.NewBlock, keys: ChannelKeys, policy: ChannelAcceptanceLimits
) -> tuple[Channel, Effects]:
    """Handle a new block: act on confirmation depths and deadlines."""
    ch = replace(ch, height=event.height)
    if ch.spent is not None and ch.spent.kind == "mutual" and ch.spent.height:
        return _block_after_mutual_close(ch, ch.spent.height, policy)
    if _is_never_funded(ch, policy):
        return forget(ch, "the funding transaction was not confirmed in time")
    if ch.phase in OPENING:
        return ch, ()
    if ch.phase is ChannelLifecycle.CLOSING:
        return (
            bump_or_force_close(ch, keys, policy)
            if ch.funding is not None and ch.funding.height
            else (ch, ())
        )
    if ch.phase in ENDED:
        return _block_when_ended(ch, keys)
    if event.follows_outage and _can_await_peer(ch, policy):
        return drop_unsigned(ch)
    return _block_when_open(ch, keys, policy)


def _can_await_peer(ch: Channel, policy: ChannelAcceptanceLimits) -> bool:
    """Whether the peer is absent, and no HTLC is due but our own payments, on which no upstream HTLC depends."""
    if ch.link is PeerConnectivity.ONLINE or ch.restart.deferred_close_reason:
        return False
    forwards = {htlc.id: htlc for htlc in ch.offered.values() if not htlc.is_own_payment}
    return not htlc_deadline_reason(replace(ch, offered=forwards), policy)


def _block_after_mutual_close(
    ch: Channel, close_height: int, policy: ChannelAcceptanceLimits
) -> tuple[Channel, Effects]:
    # forgetting it earlier would let a reorg bring a revoked commitment back
    if ch.phase is not ChannelLifecycle.CLOSED and ch.height - close_height + 1 >= policy.close_depth:
        return replace(ch, phase=ChannelLifecycle.CLOSED), (StoreChannel(), ChannelFullyClosed())
    return ch, ()


def _block_when_ended(ch: Channel, keys: ChannelKeys) -> tuple[Channel, Effects]:
    if (
        ch.phase is ChannelLifecycle.FORCE_CLOSED
        and ch.spent is None
        and ch.height == ch.restart.grace_until_height
    ):
        # the close may have vanished while we were not allowed to broadcast ours
        return ch, rebroadcast_commitment(ch, keys)
    if (
        ch.phase is ChannelLifecycle.DATA_LOSS
        and ch.spent is None
        and ch.link not in {PeerConnectivity.OFFLINE, PeerConnectivity.HELD}
    ):
        # resend the error: Core Lightning seems to lose one that arrives while its channel daemon exits
        return ch, (SendMessage(error(ch, ch.failure)),)
    return spends.block(ch, keys)


def _block_when_open(
    ch: Channel, keys: ChannelKeys, policy: ChannelAcceptanceLimits
) -> tuple[Channel, Effects]:
    """Force close if that is due, and drop unsigned HTLCs once the wait after a start is over."""
    if ch.is_broadcast_unsafe:  # the peer's channel_reestablish may show that the HTLC is already resolved
        return drop_unsigned(ch)
    due = (
        ch.restart.deferred_close_reason
        or htlc_deadline_reason(ch, policy)
        or negotiation_timeout_reason(ch, policy)
    )
    if due:
        return force_close(ch, keys, due)
    unsigned = (htlc for htlc in ch.offered.values() if htlc.state is UpdateState.ADD_SENT)
    if ch.link is PeerConnectivity.ONLINE and any(ch.height >= htlc.cltv_expiry for htlc in unsigned):
        # only a disconnection takes it back; signed later, it could be claimed after its upstream HTLC
        return warn(ch, "an HTLC has expired while revoke_and_ack was awaited")
    return drop_unsigned(ch)


def close_before_deadline(
    ch: Channel, deadline_heights: tuple[int, ...], keys: ChannelKeys, policy: ChannelAcceptanceLimits
) -> tuple[Channel, Effects]:
    """End the wait after a start if it would lose an HTLC that a force close can still save."""
    is_urgent = any(0 < height - ch.height <= deadlines.URGENT_CLOSE_BLOCKS for height in deadline_heights)
    is_waiting = ch.phase in UPDATING and ch.is_broadcast_unsafe and not ch.restart.is_old_copy
    if not (is_urgent and is_waiting and htlc_deadline_reason(ch, policy)):
        return ch, ()
    return _block_when_open(
        replace(ch, restart=replace(ch.restart, grace_until_height=ch.height)), keys, policy
    )


def _is_never_funded(ch: Channel, policy: ChannelAcceptanceLimits) -> bool:
    """BOLT 2, channel_ready: only the accepter may forget, since it has no money in the channel."""
    is_empty = ch.is_zero_conf and not (ch.local_msat or ch.offered or ch.received)
    return (
        not (ch.is_opener or ch.contributed_sat)
        # a channel that was used may hold our funds, should its funding confirm after all
        and (is_empty or not ch.ready.sent)
        and ch.phase in _FORGETTABLE
        and not (ch.splicing.index or ch.needs_splice_messages)
        and ch.spent is None
        and ch.funding is not None
        and not ch.funding.height
        and ch.height >= ch.restart.grace_until_height  # after a start the rescan may still find it
        and ch.height >= ch.funding.first_height + policy.forget_after_blocks  # bolt2.channel_ready.forget
    )


def htlc_deadline_reason(ch: Channel, policy: ChannelAcceptanceLimits) -> str:
    """The reason to force close for an HTLC's deadline, or "" (BOLT 2, cltv_expiry_delta selection).

    HTLCs that are trimmed, or worth less than the close costs, wait for the peer to return. Otherwise anyone
    could close a channel by paying us one satoshi.
    """
    due = [*_timed_out(ch), *_about_to_time_out(ch)]
    if not due:
        return ""
    cost_msat = max_write_off_msat(ch, policy)
    if not ch.form.is_zero_fee:
        cost_msat = min(cost_msat, views.cost_msat(ch, views.next_feerate_per_kw(ch, local=True), 1))
    return due[0][1] if sum(amount_msat for amount_msat, _ in due) > cost_msat else ""


def _timed_out(ch: Channel) -> Iterator[tuple[int, str]]:
    trimmed_below_msat = views.dust(ch, local=True).offered_msat
    for htlc in ch.offered.values():
        # a fulfilled HTLC needs no timeout, and a failure counts only once it is signed
        open_ended = htlc.state > UpdateState.ADD_SENT and not isinstance(htlc.resolution, FulfillResolution)
        # bolt2.deadlines.offered_passed
        is_due = ch.height >= htlc.cltv_expiry + deadlines.CLOSE_FOR_OFFERED_BLOCKS
        if open_ended and is_due and htlc.amount_msat >= trimmed_below_msat:
            yield htlc.amount_msat, f"offered HTLC {htlc.id} has timed out"


def _about_to_time_out(ch: Channel) -> Iterator[tuple[int, str]]:
    trimmed_below_msat = views.dust(ch, local=True).received_msat
    for htlc in ch.received.values():
        # bolt2.deadlines.received_passed
        is_due = ch.height >= htlc.cltv_expiry - deadlines.CLOSE_FOR_FULFILLED_BLOCKS
        if htlc.is_short_keysend:
            is_due = ch.height >= htlc.cltv_expiry - deadlines.CLOSE_FOR_KEYSEND_BLOCKS
        if (
            isinstance(htlc.resolution, FulfillResolution)
            and is_due
            and htlc.amount_msat >= trimmed_below_msat
        ):
            yield htlc.amount_msat, f"received HTLC {htlc.id} is fulfilled and about to time out"
