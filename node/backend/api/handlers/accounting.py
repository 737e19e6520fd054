"""API handlers: the on-chain ledger and the daily totals."""

from datetime import UTC, datetime
from functools import partial
from operator import attrgetter
from typing import Any, TypeVar, cast

from msgspec.structs import replace

from node.accounting.entries import LedgerEntryKind, OnChainEntry
from node.backend.api.chunked import CHUNK_SIZE, collect
from node.backend.api.handlers.base import Handlers
from node.backend.api.handlers.invoices import invoice_info
from node.backend.books.ledger import OnChainLedger
from node.backend.books.splices import splices_of
from node.backend.books.totals import DAY_S
from node.backend.chain.bitcoind.bitcoind_wallet import unless_wallet_is_gone
from node.backend.store.tables import (
    CLOSED_CHANNELS,
    DAYS,
    LABELS_AFTER,
    ChannelRow,
    DailyTotalsRow,
    RowQuery,
    RowReader,
)
from node.bitcoin.addresses import address_of
from node.bitcoin.wallet_transaction import WalletTransaction
from node.channel.model import Channel, decode
from node.channel.onchain.claims import outputs
from node.runtime.batched_iteration import free_in_batches, in_batches, one_by_one, sort_in_batches
from node.schema.accounting import DayTotals, LedgerEntry, LedgerInfo
from node.wire.ids import ChannelId

CHANNELS_PER_TURN = 5  # a force-closed one has its commitment rebuilt
DECODED_PER_TURN = 50
ROWS_AT_ONCE = 5_000

Row = TypeVar("Row", bound=tuple[Any, ...])
Channels = dict[ChannelId, tuple[Channel, int]]  # with their key indices


class LedgerReader(Handlers):
    """Derives the on-chain ledger, for the handlers that need it."""

    def _live_channels(self) -> Channels:
        """All at one instant, so it is copied in C."""
        by_id = self._node.channels.by_id
        return dict(zip(by_id, map(attrgetter("channel", "key_index"), by_id.values()), strict=True))

    async def _all(self, query: RowQuery[Row], after: int | bytes = -1) -> list[Row]:
        """Of a query that pages by its first column."""
        rows: list[Row] = []
        while True:
            page = await self._read(partial(_page, query, rows[-1][0] if rows else after))
            rows += page
            if len(page) < ROWS_AT_ONCE:
                return rows

    async def _on_chain(
        self, channels: Channels, *, of_channels: bool = False
    ) -> tuple[int, list[LedgerEntry]]:
        """What is ours in channels, in msat, and the entries: all, or those `of_channels`. Raises Refused."""
        wallet, ledger = await self._transactions(), OnChainLedger()
        async for each in one_by_one(wallet, CHUNK_SIZE):
            ledger.index(each)
        async for some in in_batches(channels.values(), CHANNELS_PER_TURN):
            for ch, key_index in some:
                claims = (
                    outputs(ch, self._node.channels.keys(key_index, ch.remote_node_id))
                    if ch.is_force_close_confirmed
                    else ()
                )
                splices = await self._read(partial(splices_of, ch)) if ch.splicing.index else ()
                ledger.add_channel(ch, claims, splices)
        async for each in one_by_one(wallet, CHUNK_SIZE):
            if not of_channels or ledger.may_concern_channel(each):
                ledger.add_transaction(each)
        entries = [entry async for entry in one_by_one(ledger.entries) if entry.channels or not of_channels]
        found = ledger.channels_msat, await self._date_entries(entries, ledger)
        del ledger
        await free_in_batches(entries)
        await free_in_batches(wallet)
        return found

    async def _transactions(self) -> list[WalletTransaction]:
        """The wallet's transactions; during and after a migration also those of bitcoind's, while that is loaded."""
        wallets = self._node.wallets
        current = await wallets.current.wallet_transactions()
        if wallets.kind == "bitcoind":
            other = [] if wallets.builtin is None else await wallets.builtin.wallet_transactions()
            return await _merge_transactions(current, other)
        with unless_wallet_is_gone():
            if wallets.was_moved:
                return await _merge_transactions(await wallets.bitcoind.wallet_transactions(), current)
        return current

    async def _read_closed_channels(self) -> Channels:
        found: Channels = {}
        while rows := await self._read(partial(_closed_after, next(reversed(found), b""))):
            found |= {
                row.channel_id: (decode(row.data), row.key_index)
                async for row in one_by_one(rows, DECODED_PER_TURN)
            }
        return found

    async def _date_entries(self, entries: list[OnChainEntry], ledger: OnChainLedger) -> list[LedgerEntry]:
        heights = sorted(
            {each.height async for each in one_by_one(entries) if ledger.time_s(each.txid) is None}
        )
        block_times = dict(zip(heights, await self._node.client.block_times(heights), strict=True))
        now_s = int(self._node.runtime.now())  # for a block that a reorg has just removed
        label_rows = await self._all(LABELS_AFTER, b"")
        network, labels = self._node.config.network, dict(label_rows)

        def time_s(entry: OnChainEntry) -> int:
            return ledger.time_s(entry.txid) or block_times.get(entry.height) or now_s

        def order(entry: OnChainEntry) -> tuple[int, bool, int, bytes, bool]:
            is_from_wallet = entry.wallet_msat != 0
            return time_s(entry), not entry.height, entry.height, entry.txid, not is_from_wallet

        return await collect(
            _ledger_entry(each, time_s(each), network, labels.get(each.txid, ""))
            for each in await sort_in_batches(entries, order)
        )


class AccountingHandlers(LedgerReader):
    async def days(self) -> list[DayTotals]:
        return [_day_totals(row) for row in sorted(await self._read(DAYS.all.read))]

    async def ledger(self) -> LedgerInfo:
        node = self._node
        await node.journal.stored()  # payments get their numbers when they are written
        number, days = node.books.numbers.draw(), node.books.totals.days
        live = self._live_channels()
        stranded = [row for row in node.receiving.unsettled() if row.state.awaits_chain]
        channels = await self._read_closed_channels() | live
        channels_msat, entries = await self._on_chain(channels)
        return {
            "number": number,
            "channels_msat": channels_msat,
            "has_unknown_pushes": any(
                [ch.local_commit and ch.push_msat is None async for ch, _ in one_by_one(channels.values())]
            ),
            "entries": entries,
            "stranded": [invoice_info(row) for row in stranded],
            "days": [_day_totals(row) for row in days],
        }


def _day_totals(row: DailyTotalsRow) -> DayTotals:
    date = datetime.fromtimestamp(row.day * DAY_S, UTC).date()
    return cast("DayTotals", {"date": date.isoformat(), **row._asdict()})


async def _merge_transactions(
    old: list[WalletTransaction], new: list[WalletTransaction]
) -> list[WalletTransaction]:
    found = {each.tx.txid: each async for each in one_by_one(old)}
    async for each in one_by_one(new):
        known = found.setdefault(each.tx.txid, each)
        found[each.tx.txid] = replace(known, ours=known.ours | each.ours)
    return list(found.values())


def _page(query: RowQuery[Row], after: object, store: RowReader) -> list[Row]:
    return query.read(store, after, ROWS_AT_ONCE)


def _closed_after(channel_id: bytes, store: RowReader) -> list[ChannelRow]:
    return CLOSED_CHANNELS.read(store, channel_id, CHUNK_SIZE)


def _ledger_entry(entry: OnChainEntry, time_s: int, network: str, label: str) -> LedgerEntry:
    peers = dict.fromkeys(ch.remote_node_id.hex() for ch in entry.channels)
    memos = (ch.memo for ch in entry.channels if entry.kind is LedgerEntryKind.OPEN)
    return {
        "time_s": time_s,
        "what": entry.kind.value,
        "wallet_msat": entry.wallet_msat,
        "channels_msat": entry.channels_msat,
        "fee_msat": entry.fee_msat,
        "txid": entry.txid[::-1].hex(),
        "block_height": entry.height or None,
        "channel_ids": [ch.channel_id.hex() for ch in entry.channels],
        "node_ids": list(peers),
        "address": address_of(entry.script, network) if entry.script else None,
        "description": "; ".join(filter(None, (label, *memos, entry.description))),
    }
