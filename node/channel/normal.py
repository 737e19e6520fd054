"""BOLT 2 normal operation: adding and removing HTLCs, and fee updates, before they are signed."""

from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from node.channel import fundings, limits, views
from node.channel.effects import CommandReply, Effects, HtlcFulfilled, SendMessage, StoreChannel
from node.channel.events import Add, ProposeFeerate
from node.channel.failing import warn
from node.channel.feerates import capped
from node.channel.model import (
    UPDATING,
    Channel,
    FailResolution,
    FulfillResolution,
    Htlc,
    HtlcResolution,
    MalformedResolution,
    PeerConnectivity,
    UpdateState,
)
from node.channel.parameters import ChannelAcceptanceLimits
from node.channel.updates import with_feerate
from node.crypto.attribution import ATTRIBUTION_SIZE
from node.crypto.hashes import sha256
from node.errors import PeerFault, Refused
from node.wire import bolt2
from node.wire.codec import Message

ONION_SIZE = 1_366
BADONION = 0x8000
MAX_REASON_SIZE = 32_768  # BOLT 4: of a return packet, and of a fulfillment_payload
# Both are stored with the channel, and usually have 300 bytes. Beyond MAX_LARGE large ones, a further return
# packet is truncated and a further payload dropped.
LARGE_SIZE, MAX_LARGE = 4_096, 16


def is_updating(ch: Channel) -> bool:
    """Whether we may send update messages now."""
    # bolt2.stfu.our_silence
    return ch.phase in UPDATING and ch.link is PeerConnectivity.ONLINE and not ch.is_paused


def add(ch: Channel, event: Add, policy: ChannelAcceptanceLimits) -> tuple[Channel, Effects]:
    """Offer an HTLC."""
    if ch.is_paused:
        raise Refused("the channel is paused for a splice")
    if not ch.is_usable:  # bolt2.shutdown.our_adds
        backed = "" if ch.has_live_funding else ", its funding output spent or not deep enough"
        raise Refused(f"the channel is {ch.phase.value}, {ch.link.value}{backed}")
    if ch.is_opener and ch.is_funding_overdue:
        raise Refused(f"the funding transaction is unconfirmed after {ch.unconfirmed_blocks} blocks")
    if len(event.onion) != ONION_SIZE or len(event.payment_hash) != len(ch.channel_id):
        raise Refused("malformed onion or payment hash")
    htlc = Htlc(
        ch.next_offered_id,
        event.amount_msat,
        event.payment_hash,
        event.cltv_expiry,
        UpdateState.ADD_SENT,
        event.onion,
        event.path_key,
        accountable=bolt2.ACCOUNTABLE[0] if event.is_accountable else None,
        extra_fee_msat=event.extra_fee_msat,
        is_own_payment=event.is_own_payment,
    )
    if ch.splicing.candidates:
        for each in fundings.on_candidates(ch):
            limits.check_offer(each, htlc, policy)
    after = replace(
        ch,
        remote_view=limits.check_offer(ch, htlc, policy),
        offered=ch.offered | {htlc.id: htlc},
        next_offered_id=htlc.id + 1,  # bolt2.update_add_htlc.our_id
        unsigned_changes=True,
    )
    return after, (
        StoreChannel(),
        SendMessage(add_message(ch, htlc)),
        CommandReply(event.command_id, value=htlc.id),
    )


def add_message(ch: Channel, htlc: Htlc) -> bolt2.UpdateAddHtlc:
    return bolt2.UpdateAddHtlc(
        ch.channel_id,
        htlc.id,
        htlc.amount_msat,
        htlc.payment_hash,
        htlc.cltv_expiry,
        htlc.onion,
        path_key=htlc.path_key,
        # on forwards too: a record that only our own payments had would give the payer away
        accountable=bolt2.ACCOUNTABLE if htlc.accountable else bolt2.UNACCOUNTABLE,
        extra_fee=htlc.extra_fee_msat or None,
    )


def receive_add(
    ch: Channel, message: bolt2.UpdateAddHtlc, policy: ChannelAcceptanceLimits
) -> tuple[Channel, Effects]:
    require_updating(ch)
    if ch.skips_fee_update:
        return warn(ch, "update_add_htlc after the shutdown of an earlier connection")
    htlc = Htlc(
        message.id,
        message.amount_msat,
        message.payment_hash,
        message.cltv_expiry,
        UpdateState.ADD_SENT,
        message.onion_routing_packet,
        message.path_key,
        accountable=signal[0] if len(signal := message.accountable or b"") == 1 else None,
        extra_fee_msat=message.extra_fee or 0,
    )
    view = views.with_htlc(ch.local_view, htlc, views.dust(ch, local=True), offered=False)
    limits.check_received(ch, htlc, view)
    if limits.exceeds_fee_share(ch, view, policy):
        return warn(ch, "so many HTLCs at this fee rate leave too much of the channel to miners")
    dips_into_reserve = False
    if ch.splicing.opening_reserves_sat is not None:
        for each in (ch, *fundings.on_candidates(ch)):
            totals = views.with_htlc(each.local_view, htlc, views.dust(ch, local=True), offered=False)
            if totals.remote_msat < 0:
                # Core Lightning overlooks its pending splice-out. It cannot sign this, so a reconnection undoes it.
                return warn(ch, "this HTLC exceeds the peer's balance in the pending splice")
            limits.check_received(each, htlc, totals)
            if limits.exceeds_fee_share(each, totals, policy):
                return warn(ch, "so many HTLCs at this fee rate leave too much of the splice to miners")
            dips_into_reserve |= limits.dips_into_reserve(each, totals)
    # bolt2.shutdown.our_refusal, bolt2.dust.received
    if (
        ch.closing is not None
        or ch.revocations.has_log_gap
        or dips_into_reserve
        or (not ch.is_opener and (ch.is_funding_overdue or limits.rests_on_lost_trust(ch, policy)))
        or limits.is_feerate_too_low(ch, policy)
        or limits.exceeds_dust(ch, htlc, view, policy)
    ):
        htlc = replace(htlc, must_fail=True)
    # bolt2.update_add_htlc.same_hash
    after = replace(ch, local_view=view, received=ch.received | {htlc.id: htlc}, next_received_id=htlc.id + 1)
    return after, ()


def require_updating(ch: Channel) -> None:
    if ch.phase not in UPDATING or not (ch.ready.sent and ch.ready.received):
        raise PeerFault(f"an update while {ch.phase.value}")


def resolve(
    ch: Channel,
    htlc_id: int,
    resolution: HtlcResolution,
    attribution: bytes | None = None,
    payload: bytes | None = None,
    *,
    is_short_keysend: bool = False,
    is_withheld: bool = False,
) -> tuple[Channel, Effects]:
    """Resolve a received HTLC, and send that now or on reconnection. Never fails a fulfilled HTLC."""
    htlc = ch.received.get(htlc_id)
    if htlc is None or htlc.resolution == resolution or isinstance(htlc.resolution, FulfillResolution):
        return ch, ()  # already resolved, and perhaps already removed
    if htlc.state is not UpdateState.COMMITTED:  # bolt5.htlcs.uncommitted, bolt2.removal.our_time
        raise Refused(f"HTLC {htlc_id} is {htlc.state.name}")
    _check_resolution(htlc, resolution)
    if isinstance(resolution, FailResolution) and not _has_room(ch.received, htlc_id, resolution.reason):
        resolution = FailResolution(resolution.reason[:LARGE_SIZE])
        if htlc.resolution == resolution:
            return ch, ()
    if payload and not _has_room(ch.received, htlc_id, payload):
        payload = None
    decided = replace(
        htlc,
        resolution=resolution,
        onion=b"",
        is_short_keysend=is_short_keysend,
        attribution=attribution,
        fulfillment_payload=payload,
    )
    ch = replace(ch, received=ch.received | {htlc_id: decided})
    if is_withheld or not is_updating(ch):
        return ch, (StoreChannel(),)
    after, message = send_removal(ch, decided)
    return after, (StoreChannel(), SendMessage(message))  # bolt2.removal.our_haste


def send_withheld_failure(ch: Channel, htlc_id: int) -> tuple[Channel, Effects]:
    """Send a withheld failure, unless a reconnection has sent it or will."""
    htlc = ch.received.get(htlc_id)
    if (
        htlc is None
        or htlc.resolution is None
        or htlc.state is not UpdateState.COMMITTED
        or not is_updating(ch)
    ):
        return ch, ()
    after, message = send_removal(ch, htlc)
    return after, (StoreChannel(), SendMessage(message))


def _check_resolution(htlc: Htlc, resolution: HtlcResolution) -> None:
    match resolution:
        case FulfillResolution(preimage):
            if sha256(preimage) != htlc.payment_hash:
                raise Refused("not the preimage of this HTLC")
        case FailResolution(reason):
            if len(reason) > MAX_REASON_SIZE:
                raise Refused("a failure reason that large fits into no message")
        case MalformedResolution(_, failure_code):
            if not failure_code & BADONION:
                raise Refused("update_fail_malformed_htlc is for unreadable onions")


def send_removal(ch: Channel, htlc: Htlc) -> tuple[Channel, Message]:
    """Send the fulfill or fail for a received HTLC."""
    after = replace(
        ch,
        received=ch.received | {htlc.id: replace(htlc, state=UpdateState.REMOVE_SENT)},
        remote_view=views.without_htlc(ch.remote_view, htlc, views.dust(ch, local=False), offered=False),
        unsigned_changes=True,
    )
    return after, removal_message(ch, htlc)


def send_decisions(ch: Channel) -> tuple[Channel, list[Message]]:
    """Send the resolutions of received HTLCs that were never signed."""
    messages = []
    if is_updating(ch):
        for htlc in ch.received.values():
            if htlc.state is UpdateState.COMMITTED and htlc.resolution is not None:
                ch, message = send_removal(ch, htlc)
                messages.append(message)
    return ch, messages


def removal_message(ch: Channel, htlc: Htlc) -> Message:
    match htlc.resolution:
        case FulfillResolution(preimage):
            return bolt2.UpdateFulfillHtlc(
                ch.channel_id, htlc.id, preimage, htlc.attribution, htlc.fulfillment_payload
            )
        case FailResolution(reason):
            return bolt2.UpdateFailHtlc(ch.channel_id, htlc.id, reason, htlc.attribution)
        case MalformedResolution(sha256_of_onion, failure_code):
            return bolt2.UpdateFailMalformedHtlc(ch.channel_id, htlc.id, sha256_of_onion, failure_code)
        case None:
            raise AssertionError("only a decided HTLC is removed")


def receive_fulfill(ch: Channel, message: bolt2.UpdateFulfillHtlc) -> tuple[Channel, Effects]:
    """Report the preimage at once, without waiting for a commitment."""
    htlc = _require_offered_htlc(ch, message.id)
    if sha256(message.payment_preimage) != htlc.payment_hash:  # bolt2.removal.preimage
        raise PeerFault(f"wrong preimage for HTLC {htlc.id}")
    resolution = FulfillResolution(message.payment_preimage)
    after = _receive_removal(ch, htlc, resolution)
    if htlc.resolution == resolution:
        return after, ()  # learned before the last reconnection
    if htlc.extra_fee_msat:
        withheld_msat = ch.totals.withheld_msat + htlc.extra_fee_msat
        after = replace(after, totals=replace(after.totals, withheld_msat=withheld_msat))
    payload = message.fulfillment_payload or None
    if (
        payload and len(payload) > MAX_REASON_SIZE
    ):  # BOLT 2 would have us fail the channel, and forget the preimage
        payload = None
    return after, (
        StoreChannel(),
        HtlcFulfilled(htlc.id, message.payment_preimage, _attribution(message), payload),
    )


def receive_fail(ch: Channel, message: bolt2.UpdateFailHtlc) -> tuple[Channel, Effects]:
    reason = message.reason[:MAX_REASON_SIZE]  # bolt4.errors.truncate
    if not _has_room(ch.offered, message.id, reason):
        reason = reason[:LARGE_SIZE]
    htlc = replace(
        _require_offered_htlc(ch, message.id), attribution=_attribution(message) if reason else None
    )
    return _receive_removal(ch, htlc, FailResolution(reason)), ()


def _has_room(htlcs: Mapping[int, Htlc], htlc_id: int, data: bytes) -> bool:
    """Whether this return packet or fulfillment_payload fits the limit on large ones."""
    if len(data) <= LARGE_SIZE:
        return True
    kept = (
        each.resolution.reason
        if isinstance(each.resolution, FailResolution)
        else each.fulfillment_payload or b""
        for each in htlcs.values()
        if each.id != htlc_id
    )
    return sum(len(each) > LARGE_SIZE for each in kept) < MAX_LARGE


def _attribution(message: bolt2.UpdateFulfillHtlc | bolt2.UpdateFailHtlc) -> bytes | None:
    """The message's attribution data. A wrong size counts as missing, which the payer blames on this peer."""
    data = message.attribution_data
    return data if data is None or len(data) == ATTRIBUTION_SIZE else None


def receive_fail_malformed(ch: Channel, message: bolt2.UpdateFailMalformedHtlc) -> tuple[Channel, Effects]:
    if not message.failure_code & BADONION:  # bolt2.removal.badonion
        raise PeerFault("update_fail_malformed_htlc without BADONION")
    resolution = MalformedResolution(message.sha256_of_onion, message.failure_code)
    return _receive_removal(ch, _require_offered_htlc(ch, message.id), resolution), ()


def _require_offered_htlc(ch: Channel, htlc_id: int) -> Htlc:
    require_updating(ch)
    htlc = ch.offered.get(htlc_id)
    if htlc is None:  # bolt2.removal.id
        raise PeerFault(f"no HTLC {htlc_id} to remove")
    return htlc


def _receive_removal(ch: Channel, htlc: Htlc, resolution: HtlcResolution) -> Channel:
    if htlc.state >= UpdateState.REMOVE_SENT and htlc.resolution == resolution:
        return ch  # a duplicate
    if htlc.state is not UpdateState.COMMITTED:
        raise PeerFault(f"HTLC {htlc.id} is removed while {htlc.state.name}")
    if htlc.resolution is not None and htlc.resolution != resolution:
        raise PeerFault(f"HTLC {htlc.id} was fulfilled and is failed")
    removed = replace(htlc, state=UpdateState.REMOVE_SENT, resolution=resolution)
    return replace(
        ch,
        offered=ch.offered | {htlc.id: removed},
        local_view=views.without_htlc(ch.local_view, removed, views.dust(ch, local=True), offered=True),
    )


def update_fee(
    ch: Channel, event: ProposeFeerate, policy: ChannelAcceptanceLimits
) -> tuple[Channel, Effects]:
    """Send update_fee, replacing an unsigned one. Does nothing if we may not or cannot afford it."""
    if ch.form.is_zero_fee:  # bolt2.update_fee.our_zero_fee
        return ch, ()
    count = ch.remote_view.untrimmed_count
    sat = min(each.funding_sat for each in (ch, *fundings.on_candidates(ch)))
    feerate_per_kw = capped(event.feerate_per_kw, policy, sat, form=ch.form, untrimmed_count=count)
    # bolt2.update_fee.our_side
    if not (ch.is_opener and is_updating(ch) and ch.ready.sent and ch.ready.received):
        return ch, ()
    if _is_settled_for_close(ch) or feerate_per_kw == views.next_feerate_per_kw(
        ch, local=False
    ):  # bolt2.shutdown.our_updates
        return ch, ()
    if not all(
        limits.affords_feerate(each, feerate_per_kw, policy) for each in (ch, *fundings.on_candidates(ch))
    ):
        return ch, ()
    after = replace(
        with_feerate(ch, ch.feerates | {UpdateState.ADD_SENT: feerate_per_kw}), unsigned_changes=True
    )
    return after, (SendMessage(bolt2.UpdateFee(ch.channel_id, feerate_per_kw)),)


def _is_settled_for_close(ch: Channel) -> bool:
    """Whether the channel is shutting down with no HTLC left, so no update may follow (BOLT 2, shutdown).

    HTLCs that are being removed do not count: the peer may already see them as gone.
    """
    return (
        ch.closing is not None
        and all(h.state > UpdateState.COMMITTED for h in ch.offered.values())
        and all(h.state > UpdateState.COMMITTED for h in ch.received.values())
    )


def receive_update_fee(
    ch: Channel, message: bolt2.UpdateFee, policy: ChannelAcceptanceLimits
) -> tuple[Channel, Effects]:
    if ch.form.is_zero_fee:  # bolt2.update_fee.zero_fee
        return warn(ch, "update_fee on a channel with zero_fee_commitments")
    require_updating(ch)
    for each in (ch, *fundings.on_candidates(ch)):
        limits.check_received_feerate(each, message.feerate_per_kw)
        reason = limits.feerate_rejection_reason(each, message.feerate_per_kw, policy)
        if reason:
            # BOLT 2, update_fee, leaves the choice: two honest estimates that differ for a moment close no channel
            return warn(ch, reason)
    return with_feerate(ch, ch.feerates | {UpdateState.ADD_SENT: message.feerate_per_kw}), ()


def drop_onions(ch: Channel, htlc_ids: Iterable[int]) -> tuple[Channel, Effects]:
    """Drop the onions of received HTLCs that the backend has processed."""
    named = (ch.received.get(htlc_id) for htlc_id in htlc_ids)
    taken = [
        htlc for htlc in named if htlc is not None and htlc.onion and htlc.state >= UpdateState.COMMITTED
    ]
    if not taken:
        return ch, ()
    return replace(ch, received=ch.received | {htlc.id: replace(htlc, onion=b"") for htlc in taken}), ()
