"""Decides whether to forward, receive or fail an incoming HTLC (BOLT 4).

`peel` decrypts the onion. It is only curve arithmetic, and may run in another thread. `decide` checks the
payload against the HTLC and our channels.
"""

from collections.abc import Callable, Sequence
from typing import assert_never

from msgspec import Struct

from node.channel.deadlines import MAX_EXPIRY_BLOCKS, MIN_OFFERED_BLOCKS
from node.crypto import sphinx
from node.crypto.failures import build_failure
from node.crypto.hashes import sha256
from node.errors import MalformedMessage
from node.payment import blinded_htlc
from node.payment.blinded_htlc import BlindedHopInfo
from node.payment.blinded_path import BlindedHopKeys, unblind
from node.payment.custom_records import CustomRecords, decode_final
from node.payment.htlc import HtlcKey
from node.payment.routing_policy import RoutingFees
from node.wire.bolt4 import (
    BADONION,
    PERM,
    AmountBelowMinimum,
    ChannelDisabled,
    ExpiryTooFar,
    ExpiryTooSoon,
    FailureMessage,
    FeeInsufficient,
    FinalIncorrectCltvExpiry,
    FinalIncorrectHtlcAmount,
    HopPayload,
    IncorrectCltvExpiry,
    IncorrectOrUnknownPaymentDetails,
    InvalidOnionBlinding,
    InvalidOnionPayload,
    TemporaryChannelFailure,
    TemporaryNodeFailure,
    UnknownNextPeer,
    encode_failure,
)
from node.wire.codec import decode_tlvs
from node.wire.ids import ChannelId

INVALID_ONION_BLINDING = BADONION | PERM | 24
AMOUNT, EXPIRY, NEXT_CHANNEL, AMP = 2, 4, 6, 14  # records of a payload
SCID_OFFSET = 2 + 64 + 32  # in a channel_update, after its type, signature and chain hash


class IncomingHtlc(Struct, frozen=True, kw_only=True):
    key: HtlcKey
    amount_msat: int
    payment_hash: bytes
    cltv_expiry: int
    onion: bytes
    path_key: bytes | None = None
    has_earned: bool = False  # its peer has the reputation to use reserved slots
    is_accountable: bool = False  # bLIP 4


class OutgoingChannel(Struct, frozen=True, kw_only=True):
    """One of our channels, as a candidate for a forward."""

    channel_id: ChannelId
    fees: RoutingFees
    former_fees: tuple[RoutingFees, ...] = ()  # still honoured
    discounts: tuple[
        RoutingFees, ...
    ] = ()  # inbound fee discounts of the incoming channel, current and recent
    cltv_expiry_delta: int
    htlc_minimum_msat: int
    htlc_maximum_msat: int
    enabled: bool  # by our policy
    usable: bool  # connected, and not closing
    spendable_msat: int
    reserved_below_msat: int = 0  # smaller HTLCs need a peer with a good reputation
    channel_update: bytes = b""  # our latest, with its type

    def fee_msat(self, amount_msat: int) -> int:
        """The least fee that we accept for forwarding this amount."""
        # bolt7.fees.former
        asked_msat = min(fees.of_msat(amount_msat) for fees in (self.fees, *self.former_fees))
        # bLIP 18: the discount applies to the outgoing amount plus the outbound fee
        off_msat = max((fees.of_msat(amount_msat + asked_msat) for fees in self.discounts), default=0)
        return max(0, asked_msat - off_msat)


class DecodedOnion(Struct, frozen=True):
    """Our decrypted layer of a payment onion."""

    payload: HopPayload
    next_onion: bytes | None  # None: we are the payee
    shared_secret: bytes
    custom_records: CustomRecords = ()
    blinded: BlindedHopInfo | None = None  # on a blinded path, whose instructions `payload` then holds


class ForwardDecision(Struct, frozen=True, kw_only=True):
    channel_id: ChannelId
    amount_msat: int
    cltv_expiry: int
    next_onion: bytes
    shared_secret: bytes
    fee_msat: int
    path_key: bytes | None = None


class FinalHopDecision(Struct, frozen=True):
    """We are the payee: see `node.payment.receive`."""

    payload: HopPayload
    shared_secret: bytes
    custom_records: CustomRecords = ()
    path_id: bytes | None = None  # of the blinded path that it came over


class FailDecision(Struct, frozen=True):
    """Answer with update_fail_htlc; `failure` is what the packet says, for our own records."""

    reason: bytes
    failure: FailureMessage
    shared_secret: bytes = b""


class FailMalformedDecision(Struct, frozen=True):
    """Answer with update_fail_malformed_htlc."""

    sha256_of_onion: bytes
    failure_code: int


# Given the onion's short_channel_id (real or alias) and the incoming channel, returns our channels with that
# peer, the named one first.
Lookup = Callable[[int, ChannelId], Sequence[OutgoingChannel]]
Decision = ForwardDecision | FinalHopDecision | FailDecision


def peel(htlc: IncomingHtlc, node_secret: bytes) -> DecodedOnion | FailDecision | FailMalformedDecision:
    """Peel the HTLC's onion: about 0.1 ms of curve arithmetic, with no access to our state."""
    if htlc.path_key is not None:
        return _peel_inside(htlc, htlc.path_key, node_secret)
    try:
        peeled = sphinx.peel(node_secret, htlc.onion, htlc.payment_hash)  # bolt2.update_add_htlc.onion
    except sphinx.BadOnion as bad:
        if bad.shared_secret is None:
            return FailMalformedDecision(
                sha256(htlc.onion), bad.failure_code
            )  # bolt2.update_add_htlc.bad_onion
        return _fail(bad.shared_secret, InvalidOnionPayload(0, 0))
    try:
        if peeled.next_onion is None:
            payload, records = decode_final(peeled.payload)
        else:
            payload, records = decode_tlvs(HopPayload, peeled.payload), ()
    except MalformedMessage:
        if blinded_htlc.is_introduction(peeled.payload):
            return _fail(peeled.shared_secret, InvalidOnionBlinding(sha256(htlc.onion)))
        return _fail(peeled.shared_secret, InvalidOnionPayload(0, 0))
    if payload.encrypted_recipient_data is None and payload.current_path_key is None:
        return DecodedOnion(payload, peeled.next_onion, peeled.shared_secret, records)
    try:
        return _decode_blinded_onion(htlc, peeled, None, node_secret)
    except MalformedMessage:
        return _fail(peeled.shared_secret, InvalidOnionBlinding(sha256(htlc.onion)))  # bolt4.blinded.refused


def _peel_inside(
    htlc: IncomingHtlc, path_key: bytes, node_secret: bytes
) -> DecodedOnion | FailMalformedDecision:
    """Past the introduction node, the onion is for our blinded node id."""
    try:
        keys = unblind(node_secret, path_key)  # bolt2.update_add_htlc.path_key
        return _decode_blinded_onion(
            htlc, sphinx.peel(keys.onion_secret, htlc.onion, htlc.payment_hash), keys, node_secret
        )
    except MalformedMessage:
        return FailMalformedDecision(sha256(htlc.onion), INVALID_ONION_BLINDING)  # bolt4.blinded.refused


def _decode_blinded_onion(
    htlc: IncomingHtlc, peeled: sphinx.PeeledLayer, keys: BlindedHopKeys | None, node_secret: bytes
) -> DecodedOnion:
    received = blinded_htlc.BlindedHtlc(htlc.amount_msat, htlc.cltv_expiry, htlc.payment_hash)
    payload, next_onion, blinded = blinded_htlc.read(received, peeled, keys, node_secret)
    return DecodedOnion(payload, next_onion, peeled.shared_secret, blinded=blinded)


def blinded_onion_hash(htlc: IncomingHtlc, opened: DecodedOnion | FailDecision) -> bytes:
    """The onion's hash, if every failure of this HTLC must be invalid_onion_blinding; else empty."""
    if isinstance(opened, FailDecision):
        is_hidden = isinstance(opened.failure, InvalidOnionBlinding)
    else:
        is_hidden = opened.blinded is not None and not opened.blinded.is_alone
    return sha256(htlc.onion) if is_hidden else b""


def decide(htlc: IncomingHtlc, opened: DecodedOnion, height: int, lookup: Lookup) -> Decision:
    """Decide on an HTLC with a peeled onion. On a blinded path, the failure is only for our records."""
    payload, blinded = opened.payload, opened.blinded
    # `peel` has replaced these records: a payload that still has them must not be taken for a plain one
    if payload.current_path_key is not None or payload.encrypted_recipient_data is not None:
        return _fail(opened.shared_secret, InvalidOnionBlinding(sha256(htlc.onion)))
    amount_msat, cltv_expiry = payload.amt_to_forward, payload.outgoing_cltv_value
    if amount_msat is None or cltv_expiry is None:
        missing = AMOUNT if amount_msat is None else EXPIRY  # bolt4.forward.incomplete
        return _fail(opened.shared_secret, InvalidOnionPayload(missing, 0))
    if payload.amp is not None:
        return _fail(opened.shared_secret, _amp_failure(htlc, opened, height))
    if opened.next_onion is None:  # bolt4.codes.place
        return _decide_final(htlc, opened, amount_msat, cltv_expiry)
    if payload.short_channel_id is None:
        return _fail(opened.shared_secret, InvalidOnionPayload(NEXT_CHANNEL, 0))  # bolt4.forward.channel
    rounding_msat = 0 if blinded is None else blinded.rounding_msat
    offer = _ForwardRequest(htlc, payload.short_channel_id, amount_msat, cltv_expiry, height, rounding_msat)
    match _choose(offer, lookup(payload.short_channel_id, htlc.key.channel_id)):
        case OutgoingChannel(channel_id=channel_id):
            return ForwardDecision(
                channel_id=channel_id,
                amount_msat=amount_msat,
                cltv_expiry=cltv_expiry,
                next_onion=opened.next_onion,
                shared_secret=opened.shared_secret,
                fee_msat=htlc.amount_msat - amount_msat,
                path_key=None
                if blinded is None
                else blinded.next_path_key,  # bolt2.update_add_htlc.our_path_key
            )
        case FailureMessage() as failure:
            return _fail(opened.shared_secret, failure)
        case _ as never:
            assert_never(never)


def refuse(opened: DecodedOnion) -> FailDecision:
    """Fail an HTLC that its channel does not let us keep, whether it is a forward or for us."""
    return _fail(opened.shared_secret, TemporaryNodeFailure())


def refuse_payment(htlc: IncomingHtlc, opened: DecodedOnion, height: int) -> FailDecision:
    """Fail as the payee, without revealing why."""
    return _fail(opened.shared_secret, IncorrectOrUnknownPaymentDetails(htlc.amount_msat, height))


def _amp_failure(htlc: IncomingHtlc, opened: DecodedOnion, height: int) -> FailureMessage:
    """Fail an AMP HTLC. LND avoids all channels of a payee that calls its payload invalid.

    So as the payee we answer that the payment is unknown, which is also true and ends it harmlessly.
    """
    if opened.next_onion is not None:
        return InvalidOnionPayload(AMP, 0)
    return IncorrectOrUnknownPaymentDetails(htlc.amount_msat, height)


def _decide_final(
    htlc: IncomingHtlc, opened: DecodedOnion, amount_msat: int, cltv_expiry: int
) -> FinalHopDecision | FailDecision:
    # BOLT 4, final node: the HTLC must have at least the payload's expiry and amount
    if htlc.cltv_expiry < cltv_expiry:  # bolt4.final.expiry
        return _fail(opened.shared_secret, FinalIncorrectCltvExpiry(htlc.cltv_expiry))
    if htlc.amount_msat < amount_msat:  # bolt4.final.amount
        return _fail(opened.shared_secret, FinalIncorrectHtlcAmount(htlc.amount_msat))
    path_id = None if opened.blinded is None else opened.blinded.path_id
    return FinalHopDecision(opened.payload, opened.shared_secret, opened.custom_records, path_id)


class _ForwardRequest(Struct, frozen=True):
    """The forward that the onion asks for, with the incoming HTLC."""

    htlc: IncomingHtlc
    short_channel_id: int
    amount_msat: int
    cltv_expiry: int
    height: int
    rounding_msat: int = 0


def _choose(offer: _ForwardRequest, channels: Sequence[OutgoingChannel]) -> OutgoingChannel | FailureMessage:
    """The named channel, or another with the same peer that can (BOLT 4, non-strict forwarding)."""
    if not channels:
        return UnknownNextPeer()  # bolt4.forward.unable
    refusal = _refusal(offer, channels[0])
    if refusal is None:
        return channels[0]
    able = [channel for channel in channels[1:] if _refusal(offer, channel) is None]
    # best fit, which keeps the channels with the most balance for larger forwards
    return min(able, key=lambda channel: channel.spendable_msat, default=refusal)  # bolt4.forward.unable


def _refusal(offer: _ForwardRequest, channel: OutgoingChannel) -> FailureMessage | None:
    """The first failure that applies to this forward, in BOLT 4's order, with temporary ones last."""
    htlc, update = offer.htlc, _update(channel, offer.short_channel_id)
    if offer.amount_msat < channel.htlc_minimum_msat:  # bolt4.codes.first
        return AmountBelowMinimum(offer.amount_msat, update)
    fee_msat = htlc.amount_msat - offer.amount_msat + offer.rounding_msat
    if fee_msat < channel.fee_msat(offer.amount_msat):  # bolt4.forward.fee
        return FeeInsufficient(htlc.amount_msat, update)
    # bolt2.forwarding.too_late
    if htlc.cltv_expiry - channel.cltv_expiry_delta < offer.cltv_expiry:  # bolt4.forward.delta
        return IncorrectCltvExpiry(offer.cltv_expiry, update)
    if offer.cltv_expiry < offer.height + MIN_OFFERED_BLOCKS:
        return ExpiryTooSoon(update)
    if not channel.enabled:
        return ChannelDisabled(0, update)
    # the received HTLC too can jam a slot for as long as it lives
    if htlc.cltv_expiry > offer.height + MAX_EXPIRY_BLOCKS:  # bolt2.forwarding.too_far
        return ExpiryTooFar()
    if not channel.usable or offer.amount_msat > min(channel.spendable_msat, channel.htlc_maximum_msat):
        return TemporaryChannelFailure(update)
    if offer.amount_msat < channel.reserved_below_msat and not htlc.has_earned:
        return TemporaryChannelFailure(update)
    return None


def _update(channel: OutgoingChannel, short_channel_id: int) -> bytes:
    """Our channel_update, or nothing if it names the channel by another id than the onion (BOLT 4)."""
    named = channel.channel_update[SCID_OFFSET : SCID_OFFSET + 8]
    # bolt4.codes.update
    return channel.channel_update if named == short_channel_id.to_bytes(8, "big") else b""


def _fail(shared_secret: bytes, failure: FailureMessage) -> FailDecision:
    return FailDecision(build_failure(shared_secret, encode_failure(failure)), failure, shared_secret)
