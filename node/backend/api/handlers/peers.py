"""API handlers: peer connections and custom messages."""

from collections.abc import AsyncIterator

from node.backend.api import arguments
from node.backend.api.chunked import collect
from node.backend.api.handlers.base import Handlers
from node.backend.api.handlers.graph import alias_of
from node.backend.node import Node
from node.backend.peers.custom_messages import ReceivedCustomMessage
from node.backend.peers.peer import TrackedPeer
from node.errors import ErrorCode, Invalid, Refused
from node.link.messages import SessionTraffic
from node.peer.routing import FIRST_CUSTOM_TYPE
from node.schema.call import Empty
from node.schema.peers import (
    CustomMessage,
    MissedMessages,
    PeerConnectionInfo,
    PeerDetails,
    PeerInfo,
    PeerSummary,
)
from node.wire.codec import Unknown

LAST_TYPE = 0xFFFF
MAX_DATA_SIZE = 65_533  # BOLT 8's largest message, less the type


class PeerHandlers(Handlers):
    async def peers(self) -> list[PeerInfo]:
        node = self._node
        known = dict.fromkeys((*node.switchboard.peers, *node.channels.by_peer))
        return await collect(peer_info(node.switchboard.peer(node_id), node) for node_id in known)

    async def connect(self, *, node_id: str, address: str, persistent: bool) -> PeerConnectionInfo:
        if not address:
            node_id, _, address = node_id.partition("@")
        dialler, peer = self._node.dialler, arguments.node_id(node_id)
        if persistent:
            dialler.keep(peer, arguments.address(address) if address else "")
            await self._node.journal.stored()
        session = await (
            dialler.connect(peer, arguments.address(address)) if address else dialler.reach(peer)
        )
        return {"node_id": node_id, "frontend": session.link.frontend_id, "session": session.name}

    async def disconnect(self, *, node_id: str) -> Empty:
        was_persistent = self._node.dialler.let_go(arguments.node_id(node_id))
        if not was_persistent and self._node.switchboard.session_of(arguments.node_id(node_id)) is None:
            raise Refused(
                f"node_id: {node_id} is not connected; `peers` lists those that are",
                error_code=ErrorCode.PEER_NOT_CONNECTED,
            )
        self._node.switchboard.end_session(arguments.node_id(node_id), "asked for")
        if was_persistent:
            await self._node.journal.stored()
        return {}

    async def peerdetails(self) -> list[PeerDetails]:
        return await collect(
            self._peer(peer) for peer in list(self._node.switchboard.peers.values()) if peer.session
        )

    def _peer(self, peer: TrackedPeer) -> PeerDetails:
        channels = [record.channel for record in self._node.channels.of_peer(peer.node_id)]
        to_wall_s = self._node.runtime.now() - self._node.runtime.monotonic()
        assert peer.session is not None, "only connected peers are listed"
        traffic = peer.session.traffic or SessionTraffic(peer.session.number)
        history = self._node.uptime.peers.get(peer.node_id)
        return {
            **_peer_summary(peer, len(channels)),
            "bytes_received": traffic.bytes_in,
            "bytes_sent": traffic.bytes_out,
            "ping_us": traffic.ping_us,
            "incoming": peer.session.incoming,
            "features": peer.session.features.to_bytes().hex(),
            "sent_msat": sum(each.totals.sent_msat for each in channels),
            "received_msat": sum(each.totals.received_msat for each in channels),
            "flaps": 2 * self._node.uptime.peer_uptime(peer.node_id).disconnections + 1,
            "flapped_s": history.connected_time_s if history else peer.session.since_s + to_wall_s,
            "errors": [{"time_s": time_s + to_wall_s, "text": text} for time_s, text in peer.errors],
        }

    async def sendmessage(self, *, node_id: str, message_type: int, data: str) -> Empty:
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
        peer, journal = arguments.node_id(node_id), self._node.journal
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

    async def messages(self, *, even_types: bool) -> AsyncIterator[CustomMessage | MissedMessages]:
        return _message_lines(self._node.switchboard.custom_messages.read(even_types=even_types))


def _peer_summary(value: TrackedPeer, channels: int) -> PeerSummary:
    session = value.session
    return {
        "node_id": value.node_id.hex(),
        "connected": session is not None,
        "frontend": session.link.frontend_id if session else None,
        "session": session.name if session else None,
        "address": value.address,
        "channels": channels,
    }


async def _message_lines(
    news: AsyncIterator[ReceivedCustomMessage | int],
) -> AsyncIterator[CustomMessage | MissedMessages]:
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


def peer_info(peer: TrackedPeer, node: Node) -> PeerInfo:
    uptime = node.uptime.peer_uptime(peer.node_id)
    return {
        **_peer_summary(peer, len(node.channels.of_peer(peer.node_id))),
        "alias": alias_of(node.graph.nodes.get(peer.node_id)),
        "last_seen_s": node.uptime.last_seen_s(peer.node_id),
        "observed_s": round(uptime.observed_s),
        "uptime_s": round(uptime.online_s),
        "disconnections": uptime.disconnections,
    }
