import json
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from node.crypto import sphinx
from node.crypto.keys import public_key
from node.errors import MalformedMessage, Refused
from node.payment.blinded_path import make_path
from node.payment.onion_messages import (
    OnionMessageToRelay,
    ReceivedOnionMessage,
    build_message,
    extended,
    open_message,
    path_over,
)
from node.wire.blinding import BlindedHop, BlindedPath, EncryptedData
from node.wire.bolt4 import OnionMessage
from node.wire.codec import decode_as, encode
from node.wire.fields import encode_bigsize

VECTOR = json.loads((Path(__file__).parents[2] / "vectors" / "bolt4_onion_message.json").read_bytes())
SECRETS = [bytes([n]) * 32 for n in (1, 2, 3)]
IDS = [public_key(secret) for secret in SECRETS]
KEY = b"\x09" * 32
unhex = bytes.fromhex


def test_the_vectors_message_is_built():
    # bolt4.messages.written
    route, hops = VECTOR["route"], VECTOR["generate"]["hops"]
    blinded = [
        BlindedHop(unhex(h["blinded_node_id"]), unhex(h["encrypted_recipient_data"])) for h in route["hops"]
    ]
    from_bob = BlindedPath(unhex(hops[0]["tlvs"]["next_node_id"]), unhex(hops[1]["E"]), tuple(blinded[1:]))

    whole = extended(unhex(hops[0]["path_key_secret"]), [unhex(route["first_node_id"])], from_bob)
    message = build_message(unhex(VECTOR["generate"]["session_key"]), whole, 1, b"hello")

    assert whole == BlindedPath(unhex(route["first_node_id"]), unhex(route["first_path_key"]), tuple(blinded))
    assert message.onion_message_packet.hex() == VECTOR["onionmessage"]["onion_message_packet"]


def test_the_vectors_message_is_opened_hop_by_hop():
    # bolt4.messages.forward
    hops = VECTOR["decrypt"]["hops"]
    *relayed, last = (
        open_message(unhex(hop["privkey"]), decode_as(OnionMessage, unhex(hop["onion_message"])))
        for hop in hops
    )

    assert [each.next_hop.hex() for each in relayed] == [hop["next_node_id"] for hop in hops[:-1]]
    assert [encode(each.message).hex() for each in relayed] == [hop["onion_message"] for hop in hops[1:]]
    assert last.path_id.hex() == VECTOR["generate"]["hops"][-1]["tlvs"]["path_id"]
    assert last.blinded_id.hex() == VECTOR["route"]["hops"][-1]["blinded_node_id"]


@pytest.mark.parametrize(("size", "length"), [(0, 1_366), (700, 1_366), (1_300, 32_834), (32_000, 32_834)])
def test_content_and_reply_path_arrive_in_one_of_two_lengths(size, length):
    # bolt4.messages.length, bolt4.messages.path
    back = path_over(KEY, IDS[::-1], b"back")
    message = build_message(KEY, path_over(KEY, IDS, b"there"), 64, bytes(size), back)

    for secret, after in zip(SECRETS, IDS[1:], strict=False):
        assert len(message.onion_message_packet) == length
        onward = open_message(secret, message)
        assert onward.next_hop == after
        message = onward.message
    got = open_message(SECRETS[-1], message)

    assert (got.number, got.content, got.path_id, got.reply_path) == (64, bytes(size), b"there", back)


def test_what_cannot_be_sent_is_refused():
    path = path_over(KEY, IDS)
    with pytest.raises(Refused, match="limit is 32768"):
        build_message(KEY, path, 64, bytes(32_768))
    with pytest.raises(Refused, match="not on the curve"):
        build_message(KEY, replace(path, first_path_key=b"\2" + bytes(32)), 64, b"")


def crafted(data: EncryptedData, before: bytes = b"", after: bytes = b"", *, is_final: bool) -> OnionMessage:
    """For the first node, with these records around its encrypted data."""
    path = make_path(KEY, [(IDS[0], data), (IDS[1], EncryptedData())])
    first, second = path.hops
    encrypted = first.encrypted_recipient_data
    hops = [(first.blinded_node_id, before + b"\4" + encode_bigsize(len(encrypted)) + encrypted + after)]
    hops += [] if is_final else [(second.blinded_node_id, b"\4\0")]
    return OnionMessage(path.first_path_key, sphinx.build(KEY, hops, b"")[0])


NEXT = EncryptedData(next_node_id=IDS[1])
GOOD = crafted(NEXT, is_final=False)
IGNORED = {
    "odd record at a relay": crafted(NEXT, b"\1\0", is_final=False),  # bolt4.messages.relayed_fields
    "content at a relay": crafted(NEXT, after=b"\x41\0", is_final=False),
    "path_id at a relay": crafted(replace(NEXT, path_id=b""), is_final=False),
    "no next hop": crafted(EncryptedData(), is_final=False),  # bolt4.messages.next_peer
    "unknown feature": crafted(
        replace(NEXT, allowed_features=b"\2"), is_final=False
    ),  # bolt4.messages.features
    "two contents": crafted(
        EncryptedData(), after=b"\x40\0\x42\0", is_final=True
    ),  # bolt4.messages.one_content
    "unknown even record": crafted(EncryptedData(), after=b"\6\0", is_final=True),  # bolt4.messages.invalid
    "reply path of no hops": crafted(EncryptedData(), b"\2\x43" + IDS[0] + IDS[1] + b"\0", is_final=True),
    "another path key": replace(GOOD, path_key=IDS[2]),
    "path key off the curve": replace(GOOD, path_key=b"\2" + bytes(32)),
    "cut": replace(GOOD, onion_message_packet=GOOD.onion_message_packet[:-1]),
    "no payloads": replace(GOOD, onion_message_packet=GOOD.onion_message_packet[:66]),
    "empty": replace(GOOD, onion_message_packet=b""),
}


@pytest.mark.parametrize("name", IGNORED)
def test_what_the_bolt_says_to_ignore(name):
    with pytest.raises(MalformedMessage):
        open_message(SECRETS[0], IGNORED[name])


def test_the_next_hop_may_be_a_channel():
    assert open_message(SECRETS[0], crafted(EncryptedData(short_channel_id=7), is_final=False)).next_hop == 7


@given(st.binary(max_size=120), st.binary(max_size=20), st.booleans())
def test_any_records_are_opened_or_malformed(before, after, is_final):
    try:
        opened = open_message(SECRETS[0], crafted(NEXT, before, after, is_final=is_final))
    except MalformedMessage:
        return
    assert isinstance(opened, ReceivedOnionMessage if is_final else OnionMessageToRelay)
