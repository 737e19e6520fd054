"""BOLT 4 onion messages: building one for a blinded path, and opening one at a hop."""

from collections.abc import Sequence
from itertools import pairwise
from typing import Annotated

from msgspec import Struct

from node.crypto import sphinx
from node.crypto.keys import public_key
from node.errors import MalformedMessage, Refused
from node.payment.blinded_path import is_valid, make_path, next_path_key, open_hop, unblind
from node.wire.blinding import BlindedPath, EncryptedData
from node.wire.bolt4 import OnionMessage
from node.wire.codec import TlvStream, decode_tlvs, encode_tlvs, split_tlvs
from node.wire.fields import Remainder, Tlv, encode_bigsize

FIRST_CONTENT_TYPE = 64  # records from here on are for the recipient's application
ENCRYPTED_DATA_TYPE = 4
PAYLOADS_LENGTHS = (sphinx.HOP_PAYLOADS_LENGTH, 32_768)  # bolt4.messages.length
HOP_OVERHEAD = 3 + 32  # a payload's length and HMAC, at most


class OnionMessagePayload(TlvStream, frozen=True, kw_only=True):
    """`onionmsg_tlv`, without the content."""

    reply_path: Annotated[BlindedPath | None, Tlv(2)] = None
    encrypted_recipient_data: Annotated[Remainder | None, Tlv(ENCRYPTED_DATA_TYPE)] = None


class ReceivedOnionMessage(Struct, frozen=True):
    """A message for us. Anybody can make a path to us, so `path_id` proves something only if it is secret."""

    number: int  # the content's TLV type; 0 if there is none
    content: bytes
    path_id: bytes | None
    reply_path: BlindedPath | None
    path_key: bytes
    blinded_id: bytes  # our node id on that path
    came_by: bytes | None = None  # the peer that handed it to us


class OnionMessageToRelay(Struct, frozen=True):
    """A message to pass on."""

    next_hop: bytes | int  # a node id or a short channel id
    message: OnionMessage


def open_message(node_secret: bytes, message: OnionMessage) -> ReceivedOnionMessage | OnionMessageToRelay:
    """Peel this node's layer. Raises MalformedMessage for a message that must be ignored."""
    unblinded = unblind(node_secret, message.path_key)
    packet = message.onion_message_packet
    # bolt4.messages.invalid
    peeled = sphinx.peel(unblinded.onion_secret, packet, b"", max(0, len(packet) - sphinx.ENVELOPE_LENGTH))
    records = split_tlvs(peeled.payload)
    contents = [record for record in records if record[0] >= FIRST_CONTENT_TYPE]
    payload = decode_tlvs(OnionMessagePayload, _encode_records(records[: len(records) - len(contents)]))
    data = open_hop(unblinded, payload.encrypted_recipient_data or b"")  # bolt4.messages.features
    if peeled.next_onion is not None:
        if len(records) > 1 or data.path_id is not None:  # bolt4.messages.relayed_fields
            raise MalformedMessage("a hop that relays is given more than the next hop")
        return OnionMessageToRelay(
            next_hop(data), OnionMessage(next_path_key(unblinded, data), peeled.next_onion)
        )
    if len(contents) > 1:  # bolt4.messages.one_content
        raise MalformedMessage("an onion message has several contents")
    number, content = contents[0] if contents else (0, b"")
    blinded_id = public_key(unblinded.onion_secret)
    return ReceivedOnionMessage(
        number, content, data.path_id, payload.reply_path, message.path_key, blinded_id
    )


def next_hop(data: EncryptedData) -> bytes | int:
    """A node id or a short channel id. Raises MalformedMessage."""
    found = data.next_node_id or data.short_channel_id
    if found is None:  # bolt4.messages.next_peer
        raise MalformedMessage("encrypted_recipient_data names no next hop")
    return found


def path_over(session_key: bytes, nodes: Sequence[bytes], path_id: bytes | None = None) -> BlindedPath:
    """A path for messages, to the last of these nodes."""
    return make_path(session_key, _hops(nodes, EncryptedData(path_id=path_id)))


def extended(session_key: bytes, relays: Sequence[bytes], path: BlindedPath) -> BlindedPath:
    """The path with these nodes in front; its introduction node is given by its id."""
    if not relays:
        return path
    handover = EncryptedData(next_node_id=path.first_node_id, next_path_key_override=path.first_path_key)
    front = make_path(session_key, _hops(relays, handover), pad=False)
    return BlindedPath(front.first_node_id, front.first_path_key, (*front.hops, *path.hops))


def build_message(
    session_key: bytes, path: BlindedPath, number: int, content: bytes, reply_path: BlindedPath | None = None
) -> OnionMessage:
    """The message for the path's first node. Raises Refused if the path is invalid or the message too large."""
    if not is_valid(path):
        raise Refused("the blinded path has a key that is not on the curve")
    *relays, last = (hop.encrypted_recipient_data for hop in path.hops)
    final = encode_tlvs(OnionMessagePayload(reply_path=reply_path, encrypted_recipient_data=last))
    payloads = [
        *(
            encode_tlvs(OnionMessagePayload(encrypted_recipient_data=each)) for each in relays
        ),  # bolt4.messages.written
        _encode_records(sorted([*split_tlvs(final), (number, content)])),
    ]
    size = sum(len(payload) + HOP_OVERHEAD for payload in payloads)
    length = next((each for each in PAYLOADS_LENGTHS if size <= each), None)
    if length is None:
        raise Refused(f"the onion message has {size} bytes, and the limit is {PAYLOADS_LENGTHS[-1]}")
    hops = [(hop.blinded_node_id, payload) for hop, payload in zip(path.hops, payloads, strict=True)]
    return OnionMessage(path.first_path_key, sphinx.build(session_key, hops, b"", length)[0])


def _hops(nodes: Sequence[bytes], last: EncryptedData) -> list[tuple[bytes, EncryptedData]]:
    # bolt4.messages.path
    return [*((one, EncryptedData(next_node_id=after)) for one, after in pairwise(nodes)), (nodes[-1], last)]


def _encode_records(records: Sequence[tuple[int, bytes]]) -> bytes:
    return b"".join(encode_bigsize(number) + encode_bigsize(len(value)) + value for number, value in records)
