"""Targets for onion messages, and for the blinded paths that we send and pay over: see fuzz.py."""

from contextlib import suppress

from msgspec.structs import replace

from node.crypto import sphinx
from node.crypto.blinding import blind
from node.crypto.keys import public_key
from node.errors import MalformedMessage, Refused
from node.payment.blinded_path import make_path
from node.payment.builders import pay_blinded
from node.payment.invoice_paths import decode_path, encode_path
from node.payment.onion_messages import (
    OnionMessagePayload,
    ReceivedOnionMessage,
    build_message,
    extended,
    open_message,
)
from node.payment.path_entry import skip_own_hops
from node.payment.payment_path import BlindedPaymentPath
from node.payment.usable_paths import with_usable_paths
from node.wire import codec
from node.wire.blinding import BlindedPayInfo, EncryptedData, PaymentRelay
from node.wire.bolt4 import OnionMessage
from node.wire.fields import encode_bigsize

OURS, ONCE = b"\1" * 32, b"\3" * 32
US, THEM = public_key(OURS), public_key(b"\2" * 32)
NEXT = EncryptedData(next_node_id=THEM, payment_relay=PaymentRelay(40, 100, 1_000))
PATH = BlindedPaymentPath(
    make_path(ONCE, [(US, NEXT), (THEM, EncryptedData())]), BlindedPayInfo(1_000, 100, 58, 1, 10**9)
)
PAYMENT = pay_blinded(
    [PATH],
    source=US,
    destination=THEM,
    payment_hash=ONCE,
    amount_msat=10**6,
    max_fee_msat=10**4,
    max_parts=4,
    now_s=0.0,
    deadline_s=60.0,
)


class Names:
    def end_of(self, short_channel_id: int, direction: int) -> bytes | None:
        return (US, THEM)[direction] if short_channel_id % 2 else None

    def peer_behind(self, short_channel_id: int) -> bytes | None:
        return self.end_of(short_channel_id, 1)


def onion_messages(data: bytes) -> None:
    """As a message; and, sealed as anybody can, as our hop's encrypted data and the records around it."""
    with suppress(MalformedMessage):
        open_message(OURS, codec.decode_as(OnionMessage, b"\2\1" + data))
    if len(data) < 3:
        return
    inner, before, after = data[3:][: data[1]], data[3 + data[1] :][: data[2]], data[3 + data[1] + data[2] :]
    ((blinded_id, encrypted),) = blind(ONCE, [(US, inner)])
    payload = before + b"\4" + encode_bigsize(len(encrypted)) + encrypted + after
    hops = [(blinded_id, payload), (THEM, b"\4\0")][: 1 + data[0] % 2]
    packet, _ = sphinx.build(ONCE, hops, b"", len(payload) + 100)
    with suppress(MalformedMessage, Refused):
        opened = open_message(OURS, OnionMessage(public_key(ONCE), packet))
        if isinstance(opened, ReceivedOnionMessage) and opened.reply_path is not None:
            path, _ = skip_own_hops(opened.reply_path, US, OURS, Names())
            codec.encode(build_message(ONCE, extended(ONCE, [THEM], path), 66, data))


def invoice_paths(data: bytes) -> None:
    """A blinded path of a BOLT 11 invoice, and the order to pay over it."""
    with suppress(MalformedMessage, Refused):
        path = decode_path(data)
        assert decode_path(encode_path(path)) == path
        payment = with_usable_paths(replace(PAYMENT, blinded_paths=(path,)), OURS, Names())
        assert payment.blinded_paths[0].info.fee_msat(payment.amount_msat) <= payment.max_fee_msat


_ONWARD, _REPLY = codec.encode_tlvs(NEXT), codec.encode_tlvs(OnionMessagePayload(reply_path=PATH.path))
TARGETS = (onion_messages, invoice_paths)
SEEDS = {
    "onion_messages": [
        bytes((1, len(_ONWARD), 0)) + _ONWARD,
        bytes((0, 0, len(_REPLY))) + _REPLY + b"\x40\1a",
    ],
    "invoice_paths": [encode_path(PATH)],
}
