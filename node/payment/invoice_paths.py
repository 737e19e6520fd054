"""bLIP 39: a blinded path in a BOLT 11 invoice, as LND writes it."""

from node.errors import MalformedMessage
from node.payment.blinded_path import is_valid
from node.payment.payment_path import BlindedPaymentPath
from node.wire.blinding import BlindedHop, BlindedPath, BlindedPayInfo
from node.wire.codec import decode_record, encode_record
from node.wire.fields import POINT_SIZE, decode_bigsize, encode_bigsize, take


def decode_path(data: bytes) -> BlindedPaymentPath:
    """Decode a path, whose first hop has the introduction node's real id. Raises MalformedMessage."""
    info, offset = decode_record(BlindedPayInfo, data, 0)
    head = take(data, offset, offset + POINT_SIZE + 1)
    hops, offset = [], offset + len(head)
    for _ in range(head[-1]):
        node_id = take(data, offset, offset + POINT_SIZE)
        length, offset = decode_bigsize(data, offset + POINT_SIZE)
        hops.append(BlindedHop(node_id, take(data, offset, offset + length)))
        offset += length
    if not hops:
        raise MalformedMessage("a blinded path has no hops")
    path = BlindedPath(hops[0].blinded_node_id, head[:-1], tuple(hops))
    if not is_valid(path):
        raise MalformedMessage("a blinded path has a key that is not on the curve")
    return BlindedPaymentPath(path, info)


def encode_path(found: BlindedPaymentPath) -> bytes:
    path = found.path
    out = encode_record(found.info) + path.first_path_key + bytes((len(path.hops),))
    for at, hop in enumerate(path.hops):
        encrypted = hop.encrypted_recipient_data
        out += (
            (hop.blinded_node_id if at else path.first_node_id) + encode_bigsize(len(encrypted)) + encrypted
        )
    return out
