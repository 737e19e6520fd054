"""Channels that are made up: they cost keys and signatures, and never a coin."""

from collections.abc import Sequence
from struct import pack

from lnsim.peers.swarm.crowd import FEATURES, SECRET_SIZE, Place
from node.bitcoin.transaction import Input, Output, Transaction
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.opening import open_outgoing
from node.channel.parameters import LocalParams, OpenRequest, Policy, Terms, negotiated
from node.channel.step import step
from node.crypto.derivation import channel_keys
from node.crypto.hashes import hash256
from node.crypto.keys import public_key, sign
from node.errors import MalformedMessage
from node.runtime.runtime import Runtime
from node.wire import bolt1, bolt2
from node.wire.codec import Message, decode, encode
from node.wire.ids import ChannelId, NodeId

MAX_INVENTED = 3  # of one node id: more are refused by most nodes
FUNDING_SAT = 1_000_000
FEERATE_PER_KW = 2_500
SCRIPT = b"\0\x14" + bytes(20)
MAX_BLOCK = 100  # there are as many on any chain, so that the node has to look
ANNOUNCEMENT = 256


class InventedChannel:
    """Our half, run by `node.channel`, up to funding_created; its transaction spends what does not exist."""

    def __init__(self, place: Place, runtime: Runtime) -> None:
        self.is_funded = self.is_refused = False
        self._runtime = runtime
        self._keys = channel_keys(runtime.entropy(SECRET_SIZE), 0, runtime.entropy(SECRET_SIZE))
        terms = Terms(
            remote_node_id=NodeId(place.hub_id),
            params=LocalParams(chain_hash=place.chain_hash, shutdown_script=SCRIPT),
            features=negotiated(FEATURES, FEATURES),
            alias=1,
            height=MAX_BLOCK,
        )
        request = OpenRequest(
            command_id=1,
            temporary_channel_id=ChannelId(runtime.entropy(32)),
            funding_sat=FUNDING_SAT,
            feerate_per_kw=FEERATE_PER_KW,
            announce=False,
        )
        channel, self._first = open_outgoing(request, terms, self._keys, Policy())
        assert channel is not None, self._first
        self._channel = channel

    def begin(self) -> Sequence[bytes]:
        return self._sent(self._first)

    def receive(self, raw: bytes) -> Sequence[bytes]:
        """What to say to a message of the node; nothing to one that has nothing to do with this channel."""
        try:
            message = decode(raw)
        except MalformedMessage:
            return ()
        self.is_refused |= isinstance(message, bolt1.Error)
        if not isinstance(message, bolt2.AcceptChannel):
            return ()
        return self._step(ev.Received(message))

    def _step(self, event: ev.Event) -> Sequence[bytes]:
        self._channel, effects = step(self._channel, event, self._keys, Policy())
        for effect in effects:
            if isinstance(effect, fx.Fund):
                self.is_funded = True
                return self._step(ev.Funded(self._fund(effect), 0))
        self.is_refused |= not self.is_funded  # its terms are none that we know what to do with
        return self._sent(effects)

    def _fund(self, wanted: fx.Fund) -> bytes:
        coin = Input(self._runtime.entropy(32), 0, witness=(b"none",))
        return Transaction(2, (coin,), (Output(wanted.amount_sat, wanted.script),), 0).serialize()

    def _sent(self, effects: fx.Effects) -> Sequence[bytes]:
        messages: list[Message] = [effect.message for effect in effects if isinstance(effect, fx.Send)]
        return [encode(message) for message in messages]


def announcement(chain_hash: bytes, runtime: Runtime) -> bytes:
    """A channel_announcement with four good signatures, of an output that is there and no channel."""
    nodes = sorted((runtime.entropy(SECRET_SIZE) for _ in range(2)), key=public_key)
    secrets = [*nodes, runtime.entropy(SECRET_SIZE), runtime.entropy(SECRET_SIZE)]
    block, output = runtime.random.randrange(1, MAX_BLOCK), runtime.random.randrange(1 << 16)
    body = pack(">H32sQ", 0, chain_hash, block << 40 | output) + b"".join(map(public_key, secrets))
    digest = hash256(body)
    return pack(">H", ANNOUNCEMENT) + b"".join(sign(secret, digest) for secret in secrets) + body
