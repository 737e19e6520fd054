"""A session that a frontend holds over the loss of its link."""

from backend_bench import Bench, Frontend, Peer

from node.link import messages as lm
from node.wire import bolt1, codec

INIT = codec.encode(bolt1.Init(b"", b""))


class Held:
    """A peer with a channel whose session's link was lost, and what its frontend knows of it."""

    def __init__(self, bench: Bench, peer: Peer, number: int, sent: int, received: int) -> None:
        self.bench, self.peer = bench, peer
        self.session = lm.HeldSession(number, peer.node_id, INIT, "203.0.113.1:9735", sent, sent, received)

    @property
    def channel(self):
        return self.bench.record(self.peer).channel


async def lost(bench: Bench, name: str = "f1") -> Held:
    """Through one frontend; then its link breaks, and the peer does not notice."""
    frontend, peer = bench.frontend(name, protocol=2), bench.peer("alice")
    number = await bench.connect(peer, frontend)
    await bench.open_from(peer)
    session = bench.backend.switchboard.session_of(peer.node_id)
    held = Held(bench, peer, number, frontend.sequences[number], session.decided)
    leave(frontend)
    await bench.settle()
    return held


def leave(frontend: Frontend) -> None:
    frontend.wire.closed = True
    frontend.sessions.clear()
    frontend.link.connection_lost(None)


async def present(held: Held, name: str = "f1", session: lm.HeldSession | None = None) -> Frontend:
    frontend = held.bench.frontend(name, protocol=2)
    frontend.sessions[held.session.number] = held.peer
    frontend.sequences[held.session.number] = held.session.sent
    frontend.tell(lm.HeldSessions((session or held.session,), last=True))
    await held.bench.settle()
    frontend.take()
    return frontend
