"""Floods the node under test with onion messages from light peers, to relay, answer or drop."""

from collections.abc import Sequence

from lnsim.metrics.recorder import MetricsRecorder
from lnsim.peers.swarm.light_peers import LightPeer, LightPeerPool
from lnsim.peers.swarm.pace import pace
from node.crypto.keys import public_key
from node.payment.onion_messages import build_message, path_over
from node.runtime.runtime import Runtime
from node.wire.codec import encode

MAX_RECIPIENTS = 16  # of the peers; messages for them are built once, since no node remembers one
UNKNOWN_CONTENT = 65_537  # odd, and in the range for experiments
LARGE_BYTES = 30_000  # of content: it takes the larger of BOLT 4's two packet sizes
OWN_HOPS = 10  # of a loop: a packet of the usual size holds them


class OnionMessageSender:
    """Sends the messages of one `onion_flood` workload."""

    def __init__(
        self, runtime: Runtime, recorder: MetricsRecorder, crowd: LightPeerPool, hub_id: bytes
    ) -> None:
        self._runtime = runtime
        self._recorder = recorder
        self._crowd = crowd
        self._hub_id = hub_id
        self._built: dict[tuple[str, bytes], bytes] = {}

    async def run(self, per_s: float, duration_s: float, ramp_s: float, ways: Sequence[str]) -> None:
        """Send at this rate. Messages for which no peer is writable are counted as held."""
        draw, count = self._runtime.random, self._recorder.count
        for figure in ("sent", "held", "received"):
            count(f"onion_messages.{figure}", 0)
        async for due in pace(per_s, duration_s, ramp_s):
            ready = self._crowd.ready()
            senders = [each.session for each in ready if each.session and each.session.writable]
            count("onion_messages.sent" if senders else "onion_messages.held", due)
            for _ in range(due if senders else 0):
                raw = self._message(draw.choice(ways), draw.choice(ready[:MAX_RECIPIENTS]))
                draw.choice(senders).send((raw,))

    def _message(self, way: str, recipient: LightPeer) -> bytes:
        key = way, recipient.secret
        if key not in self._built:
            self._built[key] = self._build(way, public_key(recipient.secret))
        return self._built[key]

    def _build(self, way: str, recipient: bytes) -> bytes:
        hub, entropy = self._hub_id, self._runtime.entropy
        nodes = {
            "to_hub": [hub],
            "dead_end": [hub, public_key(entropy(32))],
            "loop": [*[hub] * OWN_HOPS, recipient],
        }.get(way, [hub, recipient])
        content = bytes(LARGE_BYTES if way == "large" else 32)
        reply_path = path_over(entropy(32), [hub, hub]) if way == "to_hub" else None
        path = path_over(entropy(32), nodes)
        raw = encode(build_message(entropy(32), path, UNKNOWN_CONTENT, content, reply_path))
        return raw[:-1] + bytes([raw[-1] ^ 1]) if way == "bad_hmac" else raw
