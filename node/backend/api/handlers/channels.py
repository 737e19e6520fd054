"""API handlers: listing channels and their HTLCs."""

from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain

from node.backend.api import arguments
from node.backend.api.channel_details import channel_details
from node.backend.api.channel_state import channel_info
from node.backend.api.handlers.base import Handlers
from node.backend.channels.channels import ChannelRecord
from node.backend.store.tables import CHANNEL_OF_ID, CLOSED_CHANNELS, CLOSED_WITH_PEER, ChannelRow, RowReader
from node.channel.htlc_status import waits_for
from node.channel.model import decode
from node.payment.htlc import HtlcKey
from node.runtime.batched_iteration import CHUNK_SIZE, collect, in_batches, one_by_one
from node.schema.channels import ChannelDetails, ChannelInfo, PendingHtlc, PendingHtlcs
from node.wire.ids import ChannelId

ROWS_AT_ONCE = 200
CHANNELS_PER_TURN = 50
DETAILS_PER_TURN = 4  # each rebuilds a commitment


class ChannelHandlers(Handlers):
    async def channels(self, *, node_id: str | None) -> list[ChannelInfo]:
        channels = self._node.channels
        records = (
            list(channels.by_id.values()) if node_id is None else channels.of_peer(arguments.node_id(node_id))
        )
        return await collect((channel_info(record, self._node) for record in records), CHANNELS_PER_TURN)

    async def htlcs(self, *, payment_hash: str) -> PendingHtlcs:
        wanted = arguments.hex_bytes(payment_hash, "payment_hash").hex() if payment_hash else ""
        tied_to, height = self._node.htlcs.paired_htlc, self._node.chain.height
        records = one_by_one(self._node.channels.by_id.values(), CHUNK_SIZE)
        found = [v async for r in records for v in _pending_htlcs(r, tied_to, height)]
        return {"htlcs": [view for view in found if wanted in ("", view["payment_hash"])]}

    async def channeldetails(
        self, *, node_id: str | None, channel_id: str | None, closed: bool, funding_outpoint: str | None
    ) -> list[ChannelDetails]:
        channels, peer = self._node.channels, None if node_id is None else arguments.node_id(node_id)
        wanted = None if channel_id is None else arguments.hex_bytes(channel_id, "channel_id")
        if funding_outpoint is not None:
            funded = await self._funded_at(arguments.outpoint(funding_outpoint, "funding_outpoint"))
            if funded is None or wanted not in (None, funded):
                return []
            wanted = funded
        # live ones first: a channel that is resolved meanwhile is then found twice, rather than not at all
        live = channels.by_id if peer is None else channels.by_peer.get(peer, {})
        records = (
            dict(live) if wanted is None else {key: live[key] for key in [ChannelId(wanted)] if key in live}
        )
        if wanted is not None and not records:
            rows = await self._read(lambda store: CHANNEL_OF_ID.read(store, wanted))
        else:
            rows = await self._closed_rows(peer) if closed and wanted is None else []
        stored = (self._of_row(row) for row in rows if row.channel_id not in records)
        shown = chain((record for record in stored if peer in (None, record.node_id)), records.values())
        found = await collect((channel_details(record, self._node) for record in shown), DETAILS_PER_TURN)
        if [each async for each in one_by_one(found) if each["close"] and each["close"]["kind"] == "local"]:
            # it shows our signed commitment: if a crash undid the force close, we would go on and revoke that
            await self._node.journal.stored()
        return found

    async def _funded_at(self, outpoint: tuple[bytes, int]) -> bytes | None:
        """The id of the channel with this funding output, open or closed."""
        if (record := self._node.channels.at(outpoint)) is not None:
            return record.channel.channel_id
        async for part in in_batches(await self._closed_rows(None), ROWS_AT_ONCE):
            for row in part:
                if outpoint in decode(row.data).funding_outpoints:
                    return row.channel_id
        return None

    async def _closed_rows(self, peer: bytes | None) -> list[ChannelRow]:
        rows: list[ChannelRow] = []
        while page := await self._read(partial(_closed_after, peer, rows[-1].channel_id if rows else b"")):
            rows += page
        return rows

    def _of_row(self, row: ChannelRow) -> ChannelRecord:
        channel = decode(row.data)
        keys = self._node.channels.keys(row.key_index, channel.remote_node_id)
        return ChannelRecord(channel, keys, row.key_index, stored=channel)


def _pending_htlcs(
    record: ChannelRecord, tied_to: Callable[[HtlcKey], HtlcKey | None], height: int
) -> Iterator[PendingHtlc]:
    """Each HTLC of a channel, with its state and the other HTLC of its forward."""
    ch = record.channel
    for pending, offered in ((ch.offered, True), (ch.received, False)):
        for htlc in pending.values():
            other = tied_to(HtlcKey(ch.channel_id, offered, htlc.id))
            yield {
                "payment_hash": htlc.payment_hash.hex(),
                "channel_id": ch.channel_id.hex(),
                "node_id": record.node_id.hex(),
                "direction": "offered" if offered else "received",
                "id": htlc.id,
                "amount_msat": htlc.amount_msat,
                "cltv_expiry": htlc.cltv_expiry,
                "blocks_left": htlc.cltv_expiry - height,
                "state": htlc.state.name.lower(),
                "waits_for": waits_for(ch, htlc, offered=offered, tied=other is not None),
                "belongs_to": None if other is None else f"{other.channel_id.hex()}:{other.htlc_id}",
            }


def _closed_after(peer: bytes | None, channel_id: bytes, store: RowReader) -> list[ChannelRow]:
    if peer is not None:
        return CLOSED_WITH_PEER.read(store, peer, channel_id, ROWS_AT_ONCE)
    return CLOSED_CHANNELS.read(store, channel_id, ROWS_AT_ONCE)
