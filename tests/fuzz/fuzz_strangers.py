"""Targets for what a stranger says before it has a channel, and for what travels through ours: see fuzz.py."""

from contextlib import suppress

from bech32 import bech32_decode, bech32_encode, convertbits
from msgspec.structs import replace

from lnsim.scenario.graph_generator import REGTEST, TIMESTAMP, generate
from node.crypto import sphinx
from node.crypto.attribution import ATTRIBUTION_SIZE, attribute, verify
from node.crypto.blinding import blind
from node.crypto.failures import wrap_failure
from node.crypto.hashes import sha256
from node.crypto.keys import public_key, sign_recoverable
from node.errors import MalformedMessage, PeerFault, Refused
from node.gossip import queries, sync
from node.gossip.graph import NetworkGraph
from node.gossip.validation import GossipVerdict, check
from node.payment import invoice
from node.payment.blinded_path import make_path
from node.payment.htlc import HtlcKey
from node.payment.invoice_fields import Bolt11RouteHintHop
from node.payment.relay import DecodedOnion, IncomingHtlc, decide, peel
from node.peer.connection import NoiseConnection
from node.peer.handshake import HandshakeInitiator, HandshakeResponder
from node.peer.session import PeerSession, SessionParams
from node.wire import bolt1, bolt7, codec
from node.wire.addresses import decode_addresses
from node.wire.blinding import BlindedPath, BlindedPayInfo, EncryptedData, PaymentConstraints, PaymentRelay
from node.wire.bolt4 import HopPayload, PaymentData, decode_failure
from node.wire.features import Features

OURS, THEIRS, ONCE = b"\1" * 32, b"\2" * 32, b"\3" * 32
MAX_PIECE = 200  # of what a socket gives at once
HEIGHT = 800_000
RULES = SessionParams(features=Features.of(), chain_hash=REGTEST)
GRAPH = NetworkGraph(REGTEST)
for _delta in generate(channels=40, nodes=12, seed=1):
    GRAPH.apply(_delta)


def connections(data: bytes) -> None:
    """Bytes in pieces of any size, to whom was dialled and to whom dialled; and behind a handshake that went well."""
    if not data:
        return
    ours = NoiseConnection(HandshakeResponder(OURS, ONCE))
    dialled = NoiseConnection(HandshakeInitiator(THEIRS, ONCE, public_key(OURS)))
    place, size = 1, 1 + data[0] % MAX_PIECE
    if data[0] & 1:
        ours.receive(dialled.data_to_send())
        dialled.receive(ours.data_to_send())
        ours.receive(dialled.data_to_send())
        assert ours.established
    subject = dialled if data[0] & 2 else ours
    try:
        while place < len(data):
            subject.receive(data[place : place + size])
            place += size
    except MalformedMessage:
        return


def sessions(data: bytes) -> None:
    """Messages in their order, each with its length before it; and time that passes."""
    session, now_s = PeerSession(RULES, 0.0, 0.5), 0.0
    while data:
        size, data = data[0], data[1:]
        message, data = data[:size], data[size:]
        now_s += size % 7
        try:
            session.receive(message, now_s)
            session.check(now_s, 20)
        except (MalformedMessage, PeerFault):
            return
        for answer in session.messages_to_send():
            codec.decode(answer)


def gossip(data: bytes) -> None:
    """Announcements, questions about the graph, answers to ours."""
    assert check(GRAPH, data, TIMESTAMP) is not GossipVerdict.ACCEPTED, "nobody signed this"
    try:
        message = codec.decode(data)
        match message:
            case bolt7.QueryShortChannelIds():
                list(queries.answer_ids(GRAPH, message))
            case bolt7.QueryChannelRange():
                list(queries.answer_range(GRAPH, message))
            case bolt7.GossipTimestampFilter():
                list(queries.matching(GRAPH, message))
            case bolt7.ReplyChannelRange() | bolt7.ReplyShortChannelIdsEnd():
                asked = sync.GossipSync(chain_hash=message.chain_hash, extended=True)
                asked, _ = sync.step(asked, sync.StartQueries(), GRAPH, TIMESTAMP)
                sync.step(asked, sync.ReplyReceived(message), GRAPH, TIMESTAMP)
            case bolt7.NodeAnnouncement():
                decode_addresses(message.addresses)
            case _:
                pass
    except MalformedMessage:
        return


def onions(data: bytes) -> None:
    """A payload that opened, an onion that may not, and a failure that came back."""
    key = HtlcKey(bytes(32), offered=False, htlc_id=0)
    htlc = IncomingHtlc(
        key=key, amount_msat=10**6, payment_hash=bytes(32), cltv_expiry=HEIGHT + 144, onion=data
    )
    peel(htlc, OURS)
    with suppress(MalformedMessage):
        decide(
            htlc, DecodedOnion(codec.decode_tlvs(HopPayload, data), data or None, ONCE), HEIGHT, lambda *_: ()
        )
    try:
        decode_failure(data)
    except MalformedMessage:
        return


def blinded(data: bytes) -> None:
    """Paths as an invoice has them; and a hop's data and payload, correctly encrypted, since nobody gets in by luck."""
    for field in (codec.RepeatedField(BlindedPath), codec.RepeatedField(BlindedPayInfo)):
        with suppress(MalformedMessage):
            assert field.encode(field.decode(data, 0)[0]) == data
    flags, clear = sum(data[:1]), data[1:MAX_PIECE]
    [(blinded_id, encrypted)] = blind(ONCE, [(public_key(OURS), clear)])
    is_inside, is_final = flags & 1, flags & 2
    payload = HopPayload(
        encrypted_recipient_data=encrypted, current_path_key=None if is_inside else public_key(ONCE)
    )
    if is_final:
        payload = replace(payload, amt_to_forward=1, outgoing_cltv_value=HEIGHT, total_amount_msat=1)
    hop = (
        blinded_id if is_inside else public_key(OURS),
        codec.encode_tlvs(payload) + data[MAX_PIECE : 2 * MAX_PIECE],
    )
    htlc = IncomingHtlc(
        key=HtlcKey(bytes(32), offered=False, htlc_id=0),
        amount_msat=10**6,
        payment_hash=bytes(32),
        cltv_expiry=HEIGHT + 144,
        onion=sphinx.build(THEIRS, [hop] * (1 if is_final else 2), bytes(32))[0],
        path_key=public_key(ONCE) if is_inside else None,
    )
    if isinstance(opened := peel(htlc, OURS), DecodedOnion):
        decide(htlc, opened, HEIGHT, lambda *_: ())
    passed_on = attribute(ONCE, len(data), data[:ATTRIBUTION_SIZE].ljust(ATTRIBUTION_SIZE), data)
    assert verify([ONCE, OURS], passed_on, wrap_failure(ONCE, data)).broken_at != 0


def invoices(data: bytes) -> None:
    """With a checksum and a signature that are right, since nobody gets past them by luck; and without."""
    prefix = ("lnbcrt", "lnbcrt1m", "lnbc10p", "lntb")[len(data) % 4]
    signed = [byte & 31 for byte in data]
    packed = convertbits(signed, 5, 8)
    assert packed is not None
    signature = convertbits(sign_recoverable(OURS, sha256(prefix.encode() + bytes(packed))), 8, 5)
    assert signature is not None
    for each in (
        bech32_encode(prefix, signed + signature),
        bech32_encode(prefix, signed),
        data.decode("latin-1"),
    ):
        try:
            read = invoice.decode(each)
            if read.node_id == public_key(OURS):
                assert invoice.decode(invoice.encode(read, OURS)) == read
        except (MalformedMessage, Refused):
            continue


def _said() -> list[bytes]:
    """A message of each kind that `gossip` takes, so that the fuzzer begins behind the first lengths and ids."""
    channel = next(iter(GRAPH.channels.values()))
    node = next(node.announcement for node in GRAPH.nodes.values() if node.announcement)
    ids = queries.encode_ids(list(GRAPH.channels)[:3])
    asked = [
        bolt7.QueryShortChannelIds(REGTEST, ids),
        bolt7.QueryChannelRange(REGTEST, 0, 1_000_000, 3),
        bolt7.GossipTimestampFilter(REGTEST, 0, 0xFFFF_FFFF),
        *queries.answer_range(GRAPH, bolt7.QueryChannelRange(REGTEST, 0, 1_000_000, 3)),
        bolt7.ReplyShortChannelIdsEnd(REGTEST, 1),
    ]
    known = [channel.announcement, channel.update_1, channel.update_2, node]
    return [*filter(None, known), *map(codec.encode, asked)]


def _invoices() -> list[str]:
    """Real ones, with all the fields that ours may have."""
    hop = Bolt11RouteHintHop(
        node_id=public_key(THEIRS),
        short_channel_id=1 << 40,
        fee_base_msat=1,
        fee_proportional_millionths=1,
        cltv_expiry_delta=80,
    )
    plain = invoice.Bolt11Invoice(
        network="regtest",
        timestamp_s=TIMESTAMP,
        amount_msat=1_000_000,
        payment_hash=ONCE,
        payment_secret=ONCE,
        description="tea",
        node_id=public_key(OURS),
        route_hints=((hop,),),
    )
    return [invoice.encode(each, OURS) for each in (plain, replace(plain, amount_msat=None, expiry_s=60))]


def _groups(text: str) -> bytes:
    """What is between the prefix and the signature."""
    _, groups = bech32_decode(text)
    assert groups is not None
    return bytes(groups[:-104])


_INIT = codec.encode(bolt1.Init(b"", RULES.features.to_bytes(), networks=REGTEST))
_PING = codec.encode(bolt1.Ping(20, b""))
_BLINDED_HOP = EncryptedData(
    next_node_id=public_key(OURS),
    path_id=ONCE,
    payment_relay=PaymentRelay(80, 100, 1_000),
    payment_constraints=PaymentConstraints(HEIGHT + 1_000, 1),
)
SEEDS = {
    "sessions": [b"".join(bytes([len(each)]) + each for each in (_INIT, _PING, _PING))],
    "gossip": _said(),
    "onions": [
        codec.encode_tlvs(
            HopPayload(
                amt_to_forward=10**6, outgoing_cltv_value=HEIGHT, payment_data=PaymentData(bytes(32), 10**6)
            )
        )
    ],
    "blinded": [
        codec.encode_record(make_path(ONCE, [(public_key(OURS), _BLINDED_HOP)])),
        *(bytes([flags]) + codec.encode_tlvs(_BLINDED_HOP) for flags in range(4)),
    ],
    "invoices": [_groups(each) for each in _invoices()],
}
