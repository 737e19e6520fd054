"""Calls for protocols that other programs run over the node's connections."""

from collections.abc import AsyncIterator

from node.backend.api import given
from node.backend.api.calls.calls import Calls
from node.backend.api.views import View
from node.backend.peers.custom_messages import Received
from node.errors import ErrorCode, Invalid, Refused
from node.peer.routing import FIRST_CUSTOM_TYPE
from node.wire.codec import Unknown

LAST_TYPE = 0xFFFF
MAX_DATA_SIZE = 65_533  # BOLT 8's largest message, less the type


class MessageCalls(Calls):
    async def sendmessage(self, *, node_id: str, message_type: int, data: str = "") -> View:
        """Send a custom message to a connected peer. `data` is hex. A peer disconnects at an even type that it does not know."""
        if not FIRST_CUSTOM_TYPE <= message_type <= LAST_TYPE:
            raise Invalid(
                f"message_type: {message_type} is not custom; use {FIRST_CUSTOM_TYPE} to {LAST_TYPE}"
            )
        try:
            payload = bytes.fromhex(data)
        except ValueError as error:
            raise Invalid("data: is not hex") from error
        if len(payload) > MAX_DATA_SIZE:
            raise Invalid(f"data: has {len(payload)} bytes; use at most {MAX_DATA_SIZE}")
        peer, journal = given.node_id(node_id), self._node.journal
        # One at a time, and only within the credit: an overflow would end a session that channels need.
        async with self._node.switchboard.custom_messages.sending:
            session = self._node.switchboard.session_of(peer)
            if session is None:
                raise Refused(
                    f"node_id: {node_id} is not connected; connect to this peer first",
                    error_code=ErrorCode.PEER_NOT_CONNECTED,
                )
            if session.send_window.exhausted:
                raise Refused(
                    "node_id: the peer has not read earlier messages yet; retry later",
                    error_code=ErrorCode.LIMIT_REACHED,
                )
            session.post(journal, Unknown(message_type, payload))
            await journal.stored()
        return {}

    async def messages(self) -> AsyncIterator[View]:
        """Stream the custom messages of odd types that peers with channels send, and LSPS messages of any peer.

        An entry with `missed` counts those dropped for a slow reader; it is also sent, with 0, as a keepalive.
        """
        return _told(self._node.switchboard.custom_messages.read())


async def _told(news: AsyncIterator[Received | int]) -> AsyncIterator[View]:
    async for each in news:
        if isinstance(each, int):
            yield {"missed": each}
        else:
            message = each.message
            yield {
                "node_id": each.node_id.hex(),
                "message_type": message.number,
                "data": message.payload.hex(),
            }
