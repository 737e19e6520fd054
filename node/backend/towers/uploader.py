"""Sends the queue to one tower, and creates and deletes the sessions with it.

No sequence number is tied to a state. After a restart or a failure, the tower is asked how far the session has
come, and everything that it has not acknowledged is sent again from there. A duplicate only takes a place.
"""

import asyncio
from collections.abc import Callable, Container
from contextlib import closing, suppress
from itertools import takewhile

from msgspec import msgpack
from msgspec.structs import replace

from node.backend.store.journal import Journal
from node.backend.store.tables import TOWER_SESSIONS, TOWERS, TowerQueueRow
from node.backend.towers.dialler import TowerDialler
from node.backend.towers.queue import BackupQueue
from node.backend.towers.records import SessionRecord, TowerRecord
from node.channel.onchain.tower_kits import BLOB_TYPE
from node.crypto.derivation import random_key_index
from node.errors import MalformedMessage, Refused
from node.runtime import logs
from node.runtime.runtime import Runtime
from node.runtime.tower_stream import TowerStream
from node.wire import wtwire
from node.wire.wtwire import ReplyCode

SESSION_UPDATES = 4_096  # a session is deleted only once all its channels are closed, so it is not larger
MAX_BATCH = 256  # states that are sent before their replies are read
MAX_DELETIONS = 8  # between two rounds of backups
IDLE_S = 5.0  # then the connection is closed; LND's tower would close it after 15 s
PROBE_S = 60.0  # an idle tower is asked this often, so that its absence is noticed
RETRY_FIRST_S, RETRY_MOST_S = 1.0, 30.0

log = logs.get("towers")


class TowerUploader:
    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        queue: BackupQueue,
        dialler: TowerDialler,
        live: Callable[[], Container[int]],
        record: TowerRecord,
    ) -> None:
        """`live`: the key indices of the channels that are not closed for good."""
        self._runtime = runtime
        self._journal = journal
        self._queue = queue
        self._dialler = dialler
        self._live = live
        self.record = self._stored = record
        self.sessions: dict[int, SessionRecord] = {}
        self._current: int | None = None  # the session that takes states
        self._is_synced = False  # its `applied` is the tower's own
        self._stream: TowerStream | None = None
        self._failures = 0  # in a row
        self._address = 0  # counts the addresses that were tried
        self._task: asyncio.Task[None] | None = None
        self._wake = asyncio.Event()
        self._obsolete: list[int] = []
        self.failure = ""
        # when it last answered, last lacked nothing, and last did all that was asked
        self.contact_s = self.caught_up_s = self.working_s = runtime.monotonic()
        self.has_answered = False

    @property
    def name(self) -> str:
        """For logs and metrics. The whole key would let their readers use a private tower."""
        return self.record.member or self.record.key[:8].hex()

    @property
    def backlog(self) -> int:
        return self._queue.newest - self.record.position if self.record.is_active else 0

    @property
    def accepted(self) -> list[SessionRecord]:
        return [each for each in self.sessions.values() if each.is_accepted]

    def load(self, session: SessionRecord) -> None:
        self.sessions[session.index] = session
        if not session.is_retired:
            self._current = session.index

    def forget_open_session(self) -> int | None:
        """Returns its index."""
        index, self._current = self._current, None
        if index is not None:
            del self.sessions[index]
        return index

    def start(self) -> None:
        """Also to retry at once."""
        self.stop()
        self.failure, self._failures = "", 0
        self.contact_s = self._runtime.monotonic()
        if self.record.is_active:
            self._task = self._runtime.spawn(self._run(), "tower")

    def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()
        self._task, self._is_synced = None, False
        self._hang_up()

    def on_tick(self) -> None:
        """Send what has gathered since the last call. Batches cost much less than single states."""
        now_s = self._runtime.monotonic()
        if not self.backlog:
            self.caught_up_s = now_s
        if self.backlog or self._obsolete or now_s - self.contact_s >= PROBE_S:
            self._wake.set()
        elif now_s - self.contact_s >= IDLE_S:
            self._hang_up()

    def find_obsolete(self) -> None:
        live = self._live()
        self._obsolete = [index for index, each in self.sessions.items() if each.is_obsolete(live)]

    def limit_backlog(self, most: int) -> None:
        if (excess := self.backlog - most) > 0:
            self.record = replace(self.record, position=self.record.position + excess)
            self.miss(excess, "its backlog is full")

    def miss(self, count: int, why: str) -> None:
        if self.record.missed == self.record.missed_accepted:
            log.error("tower_missed_states", tower=self.name, why=why)
        self.record = replace(self.record, missed=self.record.missed + count)

    def retire(self, index: int) -> None:
        """The session takes no more states."""
        if not self.sessions[index].is_retired:
            self._keep(replace(self.sessions[index], is_retired=True))
            self.record = replace(self.record, sessions_retired=self.record.sessions_retired + 1)
            self._current, self._is_synced = None, False
            self._hang_up()
            self.find_obsolete()

    def store(self, *, always: bool = False) -> None:
        """Write the progress. Whatever a crash loses of it is only sent again."""
        if always or self.record is not self._stored:
            self._stored = self.record
            self._journal.write(TOWERS.put, self.record.key, msgpack.encode(self.record))
            if self._current is not None:
                self._keep(self.sessions[self._current])

    def _keep(self, session: SessionRecord) -> None:
        self.sessions[session.index] = session
        self._journal.write(TOWER_SESSIONS.put, session.index, msgpack.encode(session))

    async def _run(self) -> None:
        while True:
            try:
                await self._work()
            except (OSError, MalformedMessage, Refused) as error:
                self._note_failure(str(error) or "no connection in time")
            except Exception:  # whatever a tower sends must not stop the backend
                log.exception("internal_error", tower=self.name)
                self._note_failure("internal error, see the log")
            else:
                if self.failure:
                    log.info("tower_back", tower=self.name)
                self.failure, self._failures = "", 0
                self._wake.clear()
                await self._wake.wait()
                continue
            await asyncio.sleep(min(RETRY_MOST_S, RETRY_FIRST_S * 2 ** min(self._failures - 1, 16)))

    def _note_failure(self, why: str) -> None:
        if not self.failure:
            self.working_s = self._runtime.monotonic()
        if why != self.failure:
            log.warning("tower_failed", tower=self.name, error=why)
        self.failure, self._is_synced = why, False
        self._failures += 1
        self._address += 1
        self._hang_up()

    async def _work(self) -> None:
        if self._runtime.monotonic() - self.contact_s >= PROBE_S:
            self._is_synced = False
        if not self._is_synced:
            self.find_obsolete()
        await self._delete_obsolete()  # first, since it may be what makes room on a full tower
        if not self.backlog:
            await self._session(self._dialler.config.towers.feerate_per_kw)
        newest, began_s = self._queue.newest, self._runtime.monotonic()
        while self.record.position < newest:
            await self._journal.stored()
            if rows := await self._queue.after(self.record.position, MAX_BATCH):
                await self._upload(rows)
            elif (gone := newest - self.record.position) > 0:
                self._advance(newest, 0)
                self.miss(gone, "the database lacks them")
        self.caught_up_s = max(self.caught_up_s, began_s)

    async def _upload(self, rows: list[TowerQueueRow]) -> None:
        """Send as many of these as one session takes."""
        live = self._live()
        if not (wanted := [row for row in rows if row.key_index in live]):
            self._advance(rows[-1].number, 0)
            return
        session = await self._session(wanted[0].feerate_per_kw)
        wanted = list(takewhile(lambda row: row.feerate_per_kw == session.feerate_per_kw, wanted))
        del wanted[session.max_updates - session.applied :]
        if (wider := session.with_channels(row.key_index for row in wanted)) is not session:
            self._keep(wider)
            await self._journal.stored()  # or a restart could delete the session while a channel needs it
        if self._stream is None or not self._stream.is_open:
            self._stream = await self._open(session)
        stream, applied = self._stream, session.applied
        numbered = list(enumerate(wanted, applied + 1))
        await stream.send([wtwire.StateUpdate(n, applied, 0, row.hint, row.sealed) for n, row in numbered])
        done = 0
        try:
            for sequence, _ in numbered:
                reply = await stream.receive(wtwire.StateUpdateReply)
                if reply.code != ReplyCode.OK:
                    raise Refused(f"it refuses a state: {wtwire.code_name(reply.code)}")
                if reply.last_applied != sequence:
                    raise MalformedMessage(f"it acknowledges state {reply.last_applied} for {sequence}")
                done += 1
        finally:
            if done and session.index in self.sessions:  # unless it was forgotten meanwhile
                self.sessions[session.index] = replace(self.sessions[session.index], applied=applied + done)
                self._advance(wanted[done - 1].number, done)
                self._note_answer()

    def _advance(self, position: int, count: int) -> None:
        record = self.record
        self.record = replace(
            record, position=max(record.position, position), backed_up=record.backed_up + count
        )

    def _note_answer(self) -> None:
        self.contact_s, self.has_answered = self._runtime.monotonic(), True

    async def _session(self, feerate_per_kw: int) -> SessionRecord:
        """A session of this feerate that the tower has, with room for a state."""
        for _ in range(2):  # the current one, then a new one
            if self._current is None or self.sessions[self._current].feerate_per_kw != feerate_per_kw:
                await self._begin(feerate_per_kw)
            assert self._current is not None
            if not self._is_synced:
                await self._sync(self.sessions[self._current])
            if self._current is not None:
                if (session := self.sessions[self._current]).applied < session.max_updates:
                    return session
                self.retire(session.index)
        raise MalformedMessage("it reports a new session as used up")

    async def _begin(self, feerate_per_kw: int) -> None:
        if self._current is not None:
            self.retire(self._current)
        index = self._current = random_key_index(self._runtime.entropy(8))
        self._keep(
            SessionRecord(
                index=index, tower=self.record.key, feerate_per_kw=feerate_per_kw, max_updates=SESSION_UPDATES
            )
        )
        await self._journal.stored()

    async def _sync(self, session: SessionRecord) -> None:
        """Create the session. A tower that has states in it answers with their number instead."""
        self._hang_up()
        with closing(await self._open(session)) as stream:
            await stream.send(
                [wtwire.CreateSession(BLOB_TYPE, session.max_updates, 0, 0, session.feerate_per_kw)]
            )
            reply = await stream.receive(wtwire.CreateSessionReply)
            if reply.code not in (ReplyCode.OK, ReplyCode.ALREADY_EXISTS):
                raise Refused(f"it refuses a session: {wtwire.code_name(reply.code)}; it may be full")
            with suppress(TimeoutError):
                await stream.ended()  # until then, LND refuses another connection of this session
        self._note_answer()
        if not session.is_accepted:
            self._keep(session := replace(session, is_accepted=True))
            self.record = replace(self.record, sessions_created=self.record.sessions_created + 1)
        applied = reply.last_applied if reply.code == ReplyCode.ALREADY_EXISTS else 0
        if applied < session.applied:
            self.miss(session.applied - applied, "it has lost states that it had acknowledged")
            self.retire(session.index)  # LND would refuse our lower last_applied
        else:
            self.sessions[session.index], self._is_synced = replace(session, applied=applied), True

    async def _delete_obsolete(self) -> None:
        """A failure here must not hold up backups, so it only postpones the deletions."""
        for _ in range(min(MAX_DELETIONS, len(self._obsolete))):
            session = self.sessions.get(self._obsolete.pop()) if self._obsolete else None
            if session is None or not session.is_obsolete(self._live()):
                continue
            try:
                await self._delete(session)
            except (OSError, MalformedMessage, Refused) as error:
                log.info("tower_session_kept", tower=self.name, error=str(error))
                self._obsolete.clear()
                return

    async def _delete(self, session: SessionRecord) -> None:
        self.retire(session.index)
        await self._journal.stored()  # the closes are durable, and we still lead
        with closing(await self._open(session)) as stream:
            await stream.send([wtwire.DeleteSession()])
            reply = await stream.receive(wtwire.DeleteSessionReply)
        if reply.code not in (ReplyCode.OK, ReplyCode.NOT_FOUND):
            raise Refused(f"it refuses to delete a session: {wtwire.code_name(reply.code)}")
        del self.sessions[session.index]
        self._journal.write(TOWER_SESSIONS.delete, session.index)

    async def _open(self, session: SessionRecord) -> TowerStream:
        addresses = self.record.addresses
        return await self._dialler.open(self.record, addresses[self._address % len(addresses)], session.index)

    def _hang_up(self) -> None:
        if self._stream is not None:
            self._stream.close()
        self._stream = None
