"""What a frontend does with onion messages by itself."""

from lone_parts import lone_connection, lone_frontend
from scripted_backend import FEATURES

from lnsim.scenario.graph_generator import REGTEST
from node.frontend.admission import IpNetworks
from node.link import frames
from node.link.messages import Welcome
from node.peer.handshake import HandshakeResult
from node.peer.transport import NoiseTransport
from node.wire import bolt1
from node.wire.bolt4 import OnionMessage
from node.wire.codec import encode
from node.wire.features import Feature, Features

ONION = encode(OnionMessage(b"\2" * 33, bytes(1_366)))


def connected():
    frontend, link = lone_frontend(welcomed=False)
    features = (FEATURES | Features.of(optional=(Feature.OPTION_ONION_MESSAGES,))).to_bytes()
    frontend.uplink.data_received(frames.control(Welcome(2, 1, b"\2" * 33, REGTEST, features, 0)))
    connection, socket = lone_connection(frontend)
    peer = NoiseTransport(HandshakeResult(b"\2" * 33, bytes(32), bytes(32), bytes(32)))

    def say(*raws):
        for raw in raws:
            connection.data_received(peer.encrypt([raw]))

    say(encode(bolt1.Init(b"", b"")))
    return frontend, link, connection, socket, say


def passed(link):
    return sum(kind == frames.ONION for kind, _ in frames.FrameReader().receive(bytes(link.written)))


async def test_a_stranger_that_floods_is_not_read_for_a_while_and_keeps_its_session():
    frontend, link, connection, socket, say = connected()
    frontend.admission.exempt = IpNetworks(())

    say(*[ONION] * 300)

    assert 0 < passed(link) == 300 - frontend.onions.dropped.total() <= 100
    assert (socket.paused, connection.ended, connection.send_window.sequence) == (True, False, 0)


async def test_nothing_is_queued_for_a_backend_that_is_away():
    frontend, link, connection, _, say = connected()
    connection.suspend()

    say(ONION, ONION)

    assert (passed(link), frontend.onions.dropped["backend_busy"]) == (0, 2)
    assert connection.send_window.unacknowledged() == []
