"""Who says much at once is read in turns."""

import asyncio

from lone_parts import lone_connection, lone_frontend

from node.frontend.connection import PeerConnection
from node.frontend.read_scheduler import MUCH_BYTES
from node.peer.handshake import HandshakeResult
from node.peer.transport import NoiseTransport

NOTHING = b"\x7f\x01"  # a type that we do not know, and may ignore

TURNS = 20  # of the loop: more than enough


def chunk(transport: NoiseTransport) -> bytes:
    """As much as a loop reads at once, of the smallest messages."""
    return transport.encrypt([NOTHING] * (MUCH_BYTES // 34))


def talker() -> NoiseTransport:
    """The other end of a lone connection."""
    key = bytes(32)
    return NoiseTransport(HandshakeResult(b"\3" * 33, key, key, key))


async def test_a_busy_socket_is_read_again_after_the_others() -> None:
    frontend, _ = lone_frontend()
    talkers = []
    for _ in range(3):
        connection, socket = lone_connection(frontend)
        greet(connection, far := talker())
        talkers.append((connection, socket, far))
    for connection, socket, far in talkers:
        connection.data_received(chunk(far))
        assert socket.paused, "else the loop would go on reading, as long as something comes"
    unread = []
    for _ in range(TURNS):
        await asyncio.sleep(0)
        unread.append([socket.paused for _, socket, _ in talkers])
    assert [False, True, True] in unread, "one after the other"
    assert [False, False, True] in unread
    assert unread[-1] == [False, False, False]
    assert not any(connection.ended for connection, _, _ in talkers)


async def test_a_closed_connection_does_not_block_the_read_queue() -> None:
    frontend, _ = lone_frontend()
    (gone, _), (stays, socket) = lone_connection(frontend), lone_connection(frontend)
    for connection in (gone, stays):
        greet(connection, far := talker())
        connection.data_received(chunk(far))
    gone.close("gone")
    for _ in range(TURNS):
        await asyncio.sleep(0)
    assert not socket.paused


async def test_a_small_read_resumes_at_once() -> None:
    frontend, _ = lone_frontend()
    connection, socket = lone_connection(frontend)
    greet(connection, far := talker())
    connection.data_received(far.encrypt([NOTHING] * 10))
    assert not socket.paused


def greet(connection: PeerConnection, far: NoiseTransport) -> None:
    """Past init, with a peer that has channels."""
    connection.data_received(far.encrypt([b"\0\x10\0\0\0\0"]))
    connection.mark_has_channels()
