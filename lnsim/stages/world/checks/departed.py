"""What is gone has to be forgotten: connections, sessions and links that have ended, wherever a process still keeps them."""

from collections.abc import Iterator, Mapping

from lnsim.stages.world.checks.sizes import CONTAINERS, attributes_within, members
from lnsim.stages.world.runtime import EPOCH_S
from node.backend.backend import Backend
from node.backend.link.links import FrontendLink
from node.backend.link.session import Session, SessionState
from node.frontend.connection import PeerConnection
from node.frontend.frontend import NUMBER_BITS, Frontend


def unforgotten(backend: Backend, frontends: Mapping[str, Frontend]) -> Iterator[str]:
    """In words, of a cluster at rest."""
    links = set(backend.switchboard.links.values())
    numbers = {number for link in links for number in link.sessions}
    ever = range(int(EPOCH_S) << NUMBER_BITS, int(backend.runtime.now() + 1) << NUMBER_BITS)
    for where, thing in _kept(backend):
        if type(thing) is int and thing in ever and thing not in numbers:
            yield f"{where} keeps the number of session {thing}, which has ended"
        if isinstance(thing, FrontendLink) and thing not in links:
            yield f"{where} keeps a link of {thing.frontend_id} that is gone"
        if isinstance(thing, Session) and thing.state is SessionState.ENDED:
            yield f"{where} keeps session {thing.name}, which has ended"
    for name, frontend in frontends.items():
        for where, thing in _kept(frontend):
            if isinstance(thing, PeerConnection) and thing.number not in frontend.connections:
                yield f"{name}: {where} keeps connection {thing.number}, which is closed"
        came = [each for each in frontend.connections.values() if each.dial is None]
        there = len(came), sum(each.session is None for each in came)
        if (counted := (frontend.admission.connections, frontend.admission.handshakes)) != there:
            yield f"{name} counts {counted[0]} connections and {counted[1]} handshakes, and has {there[0]} and {there[1]}"


def _kept(process: Backend | Frontend) -> Iterator[tuple[str, object]]:
    """Only what is in a container can pile up."""
    for where, value in attributes_within(process):
        if isinstance(value, CONTAINERS):
            yield from ((where, each) for each in members(value))
