"""Benchmarks of handshakes, encryption and gossip validation, each against the bare cryptography."""

import random
import secrets
from collections.abc import Sequence
from itertools import cycle, repeat
from typing import NamedTuple

from coincurve._libsecp256k1 import ffi, lib
from coincurve.context import GLOBAL_CONTEXT
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from lnsim.commands.bench.measure import TimedRound, compare, cpu_s, timed
from lnsim.commands.bench.plan import BenchmarkPlan, Figures
from lnsim.scenario.graph_generator import REGTEST, TIMESTAMP, generate, message_of
from node.crypto.hashes import hash256
from node.crypto.keys import public_key
from node.gossip import raw as gossip
from node.gossip.graph import ChannelAdded, NetworkGraph
from node.gossip.validation import GossipVerdict, check
from node.peer.handshake import HandshakeInitiator, HandshakeResponder, HandshakeResult
from node.peer.transport import NoiseTransport

HANDSHAKES_PER_ROUND = 20


class HandshakeSecrets(NamedTuple):
    """The keys of one handshake. None is reused, so caches help no more than with real peers."""

    initiator: bytes
    initiator_ephemeral: bytes
    responder_ephemeral: bytes


def handshakes(plan: BenchmarkPlan) -> Figures:
    """Responder handshakes per second: act one in, act two out, act three in, keys out.

    The baseline is a responder's curve operations as bare calls of libsecp256k1: three ECDHs, each with a
    point that came as 33 bytes, and the ephemeral key. (Against the ECDHs alone, ours reaches 0.64.) HKDF,
    AEAD, the Noise state and all Python count as our overhead. Time is the CPU time of one thread.
    """
    node = secrets.token_bytes(32)
    node_id = public_key(node)
    result = compare(lambda: _respond(node, node_id), lambda: _bare_curve(node), plan.seconds)
    return {"per_s": result.per_s, "limit_per_s": result.limit_per_s, "ratio": result.ratio}


def _draw() -> Sequence[HandshakeSecrets]:
    return [
        HandshakeSecrets(*(secrets.token_bytes(32) for _ in range(3))) for _ in range(HANDSHAKES_PER_ROUND)
    ]


def _respond(node: bytes, node_id: bytes) -> TimedRound:
    drawn = _draw()
    initiators = [HandshakeInitiator(each.initiator, each.initiator_ephemeral, node_id) for each in drawn]
    acts_one = [initiator.act_one() for initiator in initiators]
    began_s = cpu_s()
    responders = [HandshakeResponder(node, each.responder_ephemeral) for each in drawn]
    acts_two = [responder.act_one(act) for responder, act in zip(responders, acts_one, strict=True)]
    first_s = cpu_s() - began_s
    acts_three = [initiator.act_two(act) for initiator, act in zip(initiators, acts_two, strict=True)]
    began_s = cpu_s()
    for responder, act in zip(responders, acts_three, strict=True):
        responder.act_three(act)
    spent_s = first_s + cpu_s() - began_s
    assert all(responder.result for responder in responders)
    return TimedRound(HANDSHAKES_PER_ROUND, spent_s)


def _bare_curve(node: bytes) -> TimedRound:
    context, null = GLOBAL_CONTEXT.ctx, ffi.NULL
    key, point, out = (
        ffi.new("secp256k1_pubkey *"),
        ffi.new("secp256k1_pubkey *"),
        ffi.new("unsigned char[32]"),
    )
    parse, ecdh, create = (
        lib.secp256k1_ec_pubkey_parse,
        lib.secp256k1_ecdh,
        lib.secp256k1_ec_pubkey_create,
    )
    drawn = [
        (public_key(each.initiator_ephemeral), public_key(each.initiator), each.responder_ephemeral)
        for each in _draw()
    ]
    began_s = cpu_s()
    for ephemeral, static, own in drawn:
        create(context, key, own)
        for remote, secret in ((ephemeral, node), (ephemeral, own), (static, own)):
            parse(context, point, remote, 33)
            ecdh(context, out, point, secret, null, null)
    return TimedRound(HANDSHAKES_PER_ROUND, cpu_s() - began_s)


# BOLT 8 transport: messages encrypted on one core.

MESSAGE_SIZE = 138  # a channel_update, the commonest of all messages
PER_WRITE = 1_000  # what a frontend encrypts for one write while it serves a backlog
WRITES_PER_ROUND = 10


def transport(plan: BenchmarkPlan) -> Figures:
    """138-byte messages per second through `NoiseTransport.encrypt`, a thousand to a write, keys rotated as BOLT 8 says.

    The limit is the two AEAD calls that each message needs (its length, its body) with everything prepared and the
    results thrown away. Time is CPU time of the one thread.
    """
    key = bytes(range(32))
    transport = NoiseTransport(HandshakeResult(bytes(33), key, key, key))
    messages = [bytes([number % 256]) * MESSAGE_SIZE for number in range(PER_WRITE)]
    count = PER_WRITE * WRITES_PER_ROUND

    def ours() -> TimedRound:
        return timed(count, lambda: [transport.encrypt(messages) for _ in range(WRITES_PER_ROUND)])

    def limit() -> TimedRound:
        return timed(count, lambda: _bare_aead(key, messages))

    result = compare(ours, limit, plan.seconds)
    return {
        "messages_per_s": result.per_s,
        "limit_per_s": result.limit_per_s,
        "ratio": result.ratio,
        "mb_per_s": result.per_s * MESSAGE_SIZE / 1e6,
    }


def _bare_aead(key: bytes, messages: list[bytes]) -> None:
    encrypt = ChaCha20Poly1305(key).encrypt
    nonce, length = bytes(12), MESSAGE_SIZE.to_bytes(2, "big")
    for _ in range(WRITES_PER_ROUND):
        for _ in map(encrypt, repeat(nonce), repeat(length, len(messages)), repeat(None)):
            pass
        for _ in map(encrypt, repeat(nonce), messages, repeat(None)):
            pass


# Validation of gossip by a frontend, before anything reaches the backend.

SEED = 1
GOSSIP_PER_ROUND = 200  # messages; about twice as many signatures


class UnseenGossip(NamedTuple):
    """A gossip message, and a graph that lacks it, so that it is validated in full."""

    graph: NetworkGraph
    raw: bytes


class VerifyArguments(NamedTuple):
    """The arguments of one signature verification."""

    point: bytes
    digest: bytes
    signature: bytes


def gossip_verify(plan: BenchmarkPlan) -> Figures:
    """Messages per second through `check`: the mix of a whole graph, in random order, signatures all good.

    The limit is libsecp256k1 on the same signatures, key and signature given as bytes (so: two parses and one
    verification each) and the digest known. Ours hashes, reads fields, asks the graph, and keeps the parsed keys of
    nodes, which sign again and again; that is how it can come close. (Of verifications alone, everything parsed
    beforehand, ours reaches 0.87.) Time is CPU time of the one thread.
    """
    candidates = _candidates(plan.signed_channels)
    rounds = [candidates[at : at + GOSSIP_PER_ROUND] for at in range(0, len(candidates), GOSSIP_PER_ROUND)]
    signatures = [[s for c in round_ for s in _signatures(c)] for round_ in rounds]
    # both go over the same messages, one round after the other
    ours, limit = cycle(rounds), cycle(list(zip(rounds, signatures, strict=True)))

    def check_round() -> TimedRound:
        round_ = next(ours)
        return timed(len(round_), lambda: _check(round_))

    def verify_round() -> TimedRound:
        round_, raw = next(limit)
        return timed(len(round_), lambda: _verify(raw))

    result = compare(check_round, verify_round, plan.seconds)
    return {"messages_per_s": result.per_s, "limit_per_s": result.limit_per_s, "ratio": result.ratio}


def _candidates(channels: int) -> list[UnseenGossip]:
    deltas = list(generate(SEED, channels, max(2, channels // 3)))
    nothing, announced = NetworkGraph(REGTEST), NetworkGraph(REGTEST)
    for delta in deltas:
        if isinstance(delta, ChannelAdded):
            announced.apply(delta)
    candidates = [
        UnseenGossip(nothing if isinstance(delta, ChannelAdded) else announced, message_of(delta))
        for delta in deltas
    ]
    random.Random(SEED).shuffle(candidates)
    return candidates


def _signatures(candidate: UnseenGossip) -> list[VerifyArguments]:
    raw = candidate.raw
    match int.from_bytes(raw[:2], "big"):
        case gossip.CHANNEL_ANNOUNCEMENT:
            digest = hash256(raw[gossip.SIGNATURES_END :])
            points = gossip.channel_fields(raw)[2:]
            return [
                VerifyArguments(point, digest, raw[at : at + 64])
                for point, at in zip(points, (2, 66, 130, 194), strict=True)
            ]
        case gossip.CHANNEL_UPDATE:
            channel = candidate.graph.channels[int.from_bytes(gossip.update_channel(raw), "big")]
            point = channel.node_id(gossip.update_direction(raw))
        case _:
            point = gossip.node_id(raw)
    return [VerifyArguments(point, hash256(raw[gossip.SIGNATURE_END :]), raw[2 : gossip.SIGNATURE_END])]


def _check(candidates: list[UnseenGossip]) -> None:
    for graph, raw in candidates:
        verdict = check(graph, raw, TIMESTAMP)
        assert verdict is GossipVerdict.ACCEPTED, verdict


def _verify(signatures: list[VerifyArguments]) -> None:
    context = GLOBAL_CONTEXT.ctx
    key, parsed = ffi.new("secp256k1_pubkey *"), ffi.new("secp256k1_ecdsa_signature *")
    parse_key, parse = lib.secp256k1_ec_pubkey_parse, lib.secp256k1_ecdsa_signature_parse_compact
    verify = lib.secp256k1_ecdsa_verify
    for point, digest, signature in signatures:
        parse_key(context, key, point, 33)
        parse(context, parsed, signature)
        assert verify(context, parsed, digest, key)
