"""Decodes the payload of an HTLC on a blinded path into an ordinary hop payload (BOLT 4)."""

from msgspec import Struct

from node.crypto import sphinx
from node.crypto.hashes import sha256
from node.crypto.keys import public_key
from node.errors import MalformedMessage
from node.payment.blinded_path import BlindedHopKeys, amount_to_forward, next_path_key, open_hop, unblind
from node.wire.blinding import BlindedPayInfo, EncryptedData
from node.wire.bolt4 import HopPayload, PaymentData
from node.wire.codec import decode_tlvs, split_tlvs

MAX_DUMMY_HOPS = 4  # each costs as much arithmetic as a blinded forward
ENCRYPTED_DATA, CURRENT_PATH_KEY = 10, 12
RELAY_RECORDS = frozenset((ENCRYPTED_DATA, CURRENT_PATH_KEY))
FINAL_RECORDS = RELAY_RECORDS | {2, 4, 18}  # amount, expiry and total


class BlindedHopInfo(Struct, frozen=True, kw_only=True):
    """The data of a blinded hop that an ordinary payload lacks."""

    next_path_key: bytes | None = None
    next_node_id: bytes | None = None  # instead of a short_channel_id
    # The amount to forward is rounded up, which can take 1 msat from the fee that the path's creator granted.
    rounding_msat: int = 0
    path_id: bytes | None = None  # of the final hop
    is_alone: bool = False  # we are both introduction node and final hop, so a failure reveals no other node


class BlindedHtlc(Struct, frozen=True):
    """The fields of a received HTLC that its blinded hop's data constrains."""

    amount_msat: int
    cltv_expiry: int
    payment_hash: bytes


def read(
    htlc: BlindedHtlc, peeled: sphinx.PeeledLayer, keys: BlindedHopKeys | None, node_secret: bytes
) -> tuple[HopPayload, bytes | None, BlindedHopInfo]:
    """Return the plain payload, the next onion and the blinded hop's data.

    `keys` come from the HTLC's path key, and are None at the introduction node. Hops from us to ourselves are
    dummies, and are skipped. Raises MalformedMessage for any invalid input.
    """
    is_alone = keys is None and peeled.next_onion is None
    for _ in range(MAX_DUMMY_HOPS + 1):
        payload, keys, data = _open(htlc, peeled, keys, node_secret)
        if peeled.next_onion is None:
            return _final(payload, data), None, BlindedHopInfo(path_id=data.path_id, is_alone=is_alone)
        path_key = next_path_key(keys, data)
        onward, rounding_msat = _next_htlc(htlc, data)
        if data.next_node_id is None or data.next_node_id != public_key(node_secret):
            plain = HopPayload(
                amt_to_forward=onward.amount_msat,
                outgoing_cltv_value=onward.cltv_expiry,
                short_channel_id=data.short_channel_id,
            )
            blinded = BlindedHopInfo(
                next_path_key=path_key, next_node_id=data.next_node_id, rounding_msat=rounding_msat
            )
            return plain, peeled.next_onion, blinded
        htlc, keys = onward, unblind(node_secret, path_key)
        peeled = sphinx.peel(keys.onion_secret, peeled.next_onion, htlc.payment_hash)
    raise MalformedMessage(f"a blinded path has more than {MAX_DUMMY_HOPS} dummy hops")


def is_introduction(payload: bytes) -> bool:
    """Whether a payload that does not decode still shows a current_path_key."""
    try:
        return any(number == CURRENT_PATH_KEY for number, _ in split_tlvs(payload))
    except MalformedMessage:
        return False


def payment_secret(path_id: bytes) -> bytes:
    """Derive a stand-in for BOLT 11's payment secret. Only an HTLC over our path has it."""
    return sha256(path_id)


def _open(
    htlc: BlindedHtlc, peeled: sphinx.PeeledLayer, keys: BlindedHopKeys | None, node_secret: bytes
) -> tuple[HopPayload, BlindedHopKeys, EncryptedData]:
    allowed = FINAL_RECORDS if peeled.next_onion is None else RELAY_RECORDS
    if any(number not in allowed for number, _ in split_tlvs(peeled.payload)):  # bolt4.blinded.records
        raise MalformedMessage("a blinded hop's payload has other records")
    payload = decode_tlvs(HopPayload, peeled.payload)
    if keys is None and payload.current_path_key is not None:  # bolt4.blinded.path_key
        keys = unblind(node_secret, payload.current_path_key)
    elif keys is None or payload.current_path_key is not None:
        raise MalformedMessage("a blinded hop needs exactly one path key")
    data = open_hop(keys, payload.encrypted_recipient_data or b"")  # bolt4.blinded.data
    limits = data.payment_constraints
    if limits is not None and (  # bolt4.blinded.constraints
        htlc.cltv_expiry > limits.max_cltv_expiry or htlc.amount_msat < limits.htlc_minimum_msat
    ):
        raise MalformedMessage("the HTLC is outside the path's payment_constraints")
    return payload, keys, data


def _next_htlc(htlc: BlindedHtlc, data: EncryptedData) -> tuple[BlindedHtlc, int]:
    """The HTLC to offer next, and what rounding took from the fee."""
    relay = data.payment_relay
    if relay is None or (data.short_channel_id is None and data.next_node_id is None):  # bolt4.blinded.relay
        raise MalformedMessage("a blinded hop lacks payment_relay or the next hop")
    amount_msat = amount_to_forward(relay, htlc.amount_msat)
    cltv_expiry = htlc.cltv_expiry - relay.cltv_expiry_delta
    if amount_msat <= 0 or cltv_expiry <= 0:
        raise MalformedMessage("payment_relay leaves nothing to forward")
    granted = BlindedPayInfo(relay.fee_base_msat, relay.fee_proportional_millionths, 0, 0, 0)
    is_short = htlc.amount_msat - amount_msat < granted.fee_msat(amount_msat)
    return BlindedHtlc(amount_msat, cltv_expiry, htlc.payment_hash), int(is_short)


def _final(payload: HopPayload, data: EncryptedData) -> HopPayload:
    total_msat = payload.total_amount_msat
    if payload.amt_to_forward is None or payload.outgoing_cltv_value is None or total_msat is None:
        raise MalformedMessage("a blinded final hop lacks an amount or the expiry")  # bolt4.blinded.final
    return HopPayload(
        amt_to_forward=payload.amt_to_forward,
        outgoing_cltv_value=payload.outgoing_cltv_value,
        payment_data=None if data.path_id is None else PaymentData(payment_secret(data.path_id), total_msat),
    )
