"""Splits a frontend's held sessions into messages that fit into frames."""

from collections.abc import Iterable, Iterator

from node.link.frames import MAX_FRAME
from node.link.messages import HeldSession, HeldSessions

MAX_PRESENT_BYTES = MAX_FRAME // 4  # per message, so that the backend can serve other links in between
OVERHEAD_BYTES = 128  # per session, besides its init and address


def held_session_batches(sessions: Iterable[HeldSession]) -> Iterator[HeldSessions]:
    """The sessions in one message or several. There is always one, and the last is marked."""
    part: list[HeldSession] = []
    size = 0
    for session in sessions:
        size += OVERHEAD_BYTES + len(session.init) + len(session.address.encode())
        if part and size > MAX_PRESENT_BYTES:
            yield HeldSessions(tuple(part))
            part, size = [], 0
        part.append(session)
    yield HeldSessions(tuple(part), last=True)
