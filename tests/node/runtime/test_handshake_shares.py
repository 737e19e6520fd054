"""Handshakes are bounded for the node, and no frontend can use up those of another."""

from node.peer.handshake import HandshakeFailed
from node.runtime.handshakes import HandshakeWorker


class StillRuntime:
    now_s = 0.0

    def monotonic(self) -> float:
        return self.now_s

    def entropy(self, size: int) -> bytes:
        return b"\1" * size


def begun(handshakes: HandshakeWorker, frontend: str, asked: int) -> int:
    count = 0
    for _ in range(asked):
        try:
            handshakes.responder(frontend)
        except HandshakeFailed:
            continue
        count += 1
    return count


def test_a_single_frontend_gets_the_whole_handshake_rate() -> None:
    handshakes = HandshakeWorker(StillRuntime(), b"\2" * 32, 100)
    assert begun(handshakes, "f1", 1_000) == 100
    assert handshakes.refused == 900


def test_a_flooding_frontend_leaves_the_others_their_handshake_shares() -> None:
    runtime = StillRuntime()
    handshakes = HandshakeWorker(runtime, b"\2" * 32, 100)
    begun(handshakes, "good", 1)
    for second in range(1, 5):
        runtime.now_s = float(second)
        assert begun(handshakes, "evil", 10_000) == 75
        assert begun(handshakes, "good", 100) == 25
