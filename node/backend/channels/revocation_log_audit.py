"""Checks in small slices that the stored rows of each open channel can punish all its revoked commitments."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator

from msgspec import DecodeError

from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.backend.store.journal import Journal
from node.backend.store.tables import (
    CHANNEL_OF_ID,
    FIRST_REVOKED,
    FORWARDED_FROM_AFTER,
    REVOCATION_LOG_PAGE,
    RevocationLogRow,
    Row,
    RowQuery,
    only,
)
from node.channel import events as ev
from node.channel.model import ENDED, SAT, Channel, decode
from node.channel.onchain import revoked
from node.errors import Refused
from node.runtime import logs
from node.runtime.batched_iteration import one_by_one
from node.runtime.runtime import Runtime

PAGE_ROWS = 500  # about a millisecond
PAGE_PAUSE_S = 0.1
ROUND_PAUSE_S = 60.0

log = logs.get("channel")


class RevocationLogAudit:
    def __init__(self, runtime: Runtime, journal: Journal, channels: ChannelRegistry) -> None:
        self._runtime = runtime
        self._journal = journal
        self._channels = channels
        self._round: asyncio.Task[None] | None = None
        self._due_s = 0.0
        self._is_first_round = True

    def on_tick(self) -> None:
        if (self._round is None or self._round.done()) and self._runtime.monotonic() >= self._due_s:
            self._round = self._runtime.spawn(self._check_all(), "revocation log audit")

    def stop(self) -> None:
        if self._round is not None:
            self._round.cancel()

    async def _check_all(self) -> None:
        is_complete = True
        async for record in one_by_one(self._channels.by_id.values()):
            try:
                await self._check(record)
            except Refused as error:
                log.debug("not_looked_up", channel=record.channel.channel_id.hex(), error=str(error))
                is_complete = False
        self._is_first_round &= not is_complete
        self._due_s = self._runtime.monotonic() + ROUND_PAUSE_S

    async def _check(self, record: ChannelRecord) -> None:
        """A gap is looked at again after a restart, since the operator may have restored the rows."""
        channel = record.channel
        if channel.phase in ENDED or channel.remote_commit is None or not channel.remote_commit.number:
            return
        if channel.revocations.has_log_gap and not self._is_first_round:
            return
        try:
            has_gap = not await self._is_whole(channel)
        except DecodeError:
            has_gap = True
        if record.channel.phase not in ENDED and has_gap != channel.revocations.has_log_gap:
            self._channels.apply_all([record], ev.RevocationLogChecked(has_gap))

    async def _is_whole(self, channel: Channel) -> bool:
        needs_accounts = self._is_first_round and channel.revocations.checksum_since != 0
        # before the channel's row, so that every forward is in that or in its log
        forwards = await self._count_forwards(channel) if needs_accounts else 0
        if (channel_row := only(await self._read(CHANNEL_OF_ID, channel.channel_id))) is None:
            return False
        stored, checksum, logged = decode(channel_row.data), 0, Counter[bool]()
        since = stored.revocations.checksum_since
        async for row in self._log_rows(stored):
            if since is not None and row.last_number >= since:
                checksum = revoked.checksum(checksum, row.first_number, row.last_number, row.data)
            if needs_accounts:
                logged.update(entry.htlc.offered for entry in revoked.decode(row.data))
        lacks_entries = needs_accounts and revoked.lacks_entries(stored, logged, forwards)
        # Release 0.1.0 kept its HTLCs in another table, so the accounts prove nothing about its channels.
        if lacks_entries and not await self._read(FIRST_REVOKED, channel.channel_id):
            return False
        return checksum == stored.revocations.log_checksum

    async def _log_rows(self, stored: Channel) -> AsyncIterator[RevocationLogRow]:
        after, before = -1, stored.funded.remote_commit.number
        while True:
            rows = await self._read(REVOCATION_LOG_PAGE, stored.channel_id, after, before, PAGE_ROWS)
            for row in rows:
                yield row
            if len(rows) < PAGE_ROWS:
                return
            after = rows[-1].last_number

    async def _count_forwards(self, channel: Channel) -> int:
        """The settled forwards that came in over this channel, and were large enough for its log."""
        count = 0
        for short_channel_id in dict.fromkeys(channel.short_channel_ids):
            after = 0
            while rows := await self._read(FORWARDED_FROM_AFTER, short_channel_id, after, PAGE_ROWS):
                count += sum(row.in_msat >= channel.remote.dust_limit_sat * SAT for row in rows)
                after = rows[-1].number
        return count

    async def _read(self, query: RowQuery[Row], *parameters: object) -> list[Row]:
        await asyncio.sleep(PAGE_PAUSE_S)
        return await self._journal.read(lambda reader: query.read(reader, *parameters))
