"""The routing table of the frontends."""

import pytest

from node.errors import MalformedMessage
from node.peer.routing import ROUTES, MessageDestination, route
from node.wire import bolt1, bolt2, bolt7
from node.wire.codec import BY_NUMBER


def test_every_message_has_a_destination() -> None:
    assert ROUTES.keys() == set(BY_NUMBER.values())


@pytest.mark.parametrize("message", BY_NUMBER.values(), ids=lambda message: message.__name__)
def test_the_type_bytes_alone_decide(message: type) -> None:
    assert route(message.number.to_bytes(2, "big")) is ROUTES[message]


def test_each_message_type_has_the_right_destination() -> None:
    assert ROUTES[bolt1.Ping] is MessageDestination.SESSION
    assert ROUTES[bolt7.GossipTimestampFilter] is MessageDestination.GOSSIP
    assert ROUTES[bolt1.Error] is MessageDestination.BACKEND
    assert ROUTES[bolt7.AnnouncementSignatures] is MessageDestination.BACKEND
    assert ROUTES[bolt2.RevokeAndAck] is MessageDestination.BACKEND


def test_unknown_messages() -> None:
    assert route(b"\x7f\xffanything") is MessageDestination.IGNORE  # bolt1.messages.odd
    assert route(b"\x7f\xfeanything") is MessageDestination.FORBIDDEN


@pytest.mark.parametrize("message", [b"", b"\x00"])
def test_a_message_without_a_type_is_malformed(message: bytes) -> None:
    with pytest.raises(MalformedMessage):
        route(message)
