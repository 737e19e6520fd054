"""Calls that tell all that is known of channels, peers and the graph, for dashboards."""

import asyncio
from functools import partial

from node.backend.api import given, graph_details, views
from node.backend.api.calls.calls import Calls
from node.backend.api.channel_details import details
from node.backend.api.listing import listed
from node.backend.api.views import View
from node.backend.channels.channels import Record
from node.backend.peers.peer import Peer
from node.backend.store.tables import CHANNEL_OF_ID, CLOSED_CHANNELS, CLOSED_WITH_PEER, ChannelRow, Rows
from node.channel.model import decode
from node.link.messages import Traffic

ROWS_AT_ONCE = 200


class DetailCalls(Calls):
    async def channeldetails(
        self, *, node_id: str | None = None, channel_id: str | None = None, closed: bool = False
    ) -> list[View]:
        """List channels as `channels` does, with limits, commitment, HTLCs, routing policies and the close.

        `closed` adds fully resolved channels; `channel_id` finds those too. `local_limits` bind this node.
        `close.kind` is mutual, local, remote, remote_next, revoked, own_old, future, unknown, or awaited (from the
        peer, after data loss). Uptime counts since the backend started.
        """
        channels, peer = self._node.channels, None if node_id is None else given.node_id(node_id)
        wanted = None if channel_id is None else given.hexed(channel_id, "channel_id")
        # live ones first: a channel that is resolved meanwhile is then found twice, rather than not at all
        live = channels.by_id.values() if peer is None else channels.of_peer(peer)
        records = {r.channel.channel_id: r for r in live if wanted in (None, r.channel.channel_id)}
        if wanted is not None and not records:
            rows = await self._read(lambda store: CHANNEL_OF_ID.read(store, wanted))
        else:
            rows = await self._closed_rows(peer) if closed and wanted is None else []
        found = []
        for row in rows:
            if row.channel_id not in records and peer in (None, (record := self._of_row(row)).node_id):
                found.append(details(record, self._node))
            await asyncio.sleep(0)
        for record in records.values():
            found.append(details(record, self._node))
            await asyncio.sleep(0)  # each rebuilds a commitment
        if any(each["close"] and each["close"]["kind"] == "local" for each in found):
            # it shows our signed commitment: if a crash undid the force close, we would go on and revoke that
            await self._node.journal.stored()
        return found

    async def _closed_rows(self, peer: bytes | None) -> list[ChannelRow]:
        rows: list[ChannelRow] = []
        while page := await self._read(partial(_closed_after, peer, rows[-1].channel_id if rows else b"")):
            rows += page
        return rows

    def _of_row(self, row: ChannelRow) -> Record:
        channel = decode(row.data)
        keys = self._node.channels.keys(row.key_index, channel.remote_node_id)
        return Record(channel, keys, row.key_index, stored=channel)

    async def peerdetails(self) -> list[View]:
        """List connected peers as `peers` does, with features, totals of their channels, and their latest errors.

        `flaps` counts connections and disconnections since the backend started. Byte counts and the last ping are of
        this connection; each frontend reports them for 100 peers a second.
        """
        return await listed(
            self._peer(peer) for peer in list(self._node.switchboard.peers.values()) if peer.session
        )

    def _peer(self, peer: Peer) -> View:
        channels = [record.channel for record in self._node.channels.of_peer(peer.node_id)]
        to_wall_s = self._node.runtime.now() - self._node.runtime.monotonic()
        assert peer.session is not None, "only connected peers are listed"
        traffic = peer.session.traffic or Traffic(peer.session.number)
        return {
            **views.peer(peer, len(channels)),
            "bytes_received": traffic.bytes_in,
            "bytes_sent": traffic.bytes_out,
            "ping_us": traffic.ping_us,
            "incoming": peer.session.incoming,
            "features": peer.session.features.to_bytes().hex(),
            "sent_msat": sum(each.sent_msat for each in channels),
            "received_msat": sum(each.received_msat for each in channels),
            "flaps": peer.flaps,
            "flapped_s": peer.flapped_s + to_wall_s,
            "errors": [{"time_s": time_s + to_wall_s, "text": text} for time_s, text in peer.errors],
        }

    async def graphdetails(self, *, signatures: bool = False, brief: bool = False) -> View:
        """Return the whole public graph, with the details that `graphchannel` and `graphnode` show.

        On mainnet this is tens of megabytes. `brief` leaves out policies and nodes.
        """
        node = self._node
        if brief:
            known = tuple(node.graph.channels.values())
            spent = (
                views.known_channel(each) | {"spent_height": node.graph.spent.get(each.short_channel_id)}
                for each in known
            )
            return {"channels": await listed(spent), "nodes": []}
        channel = partial(graph_details.channel, node=node, signatures=signatures)
        return {
            "channels": await listed(map(channel, tuple(node.graph.channels.values()))),
            "nodes": await listed(map(graph_details.node_of, tuple(node.graph.nodes.values()))),
        }


def _closed_after(peer: bytes | None, channel_id: bytes, store: Rows) -> list[ChannelRow]:
    if peer is not None:
        return CLOSED_WITH_PEER.read(store, peer, channel_id, ROWS_AT_ONCE)
    return CLOSED_CHANNELS.read(store, channel_id, ROWS_AT_ONCE)
