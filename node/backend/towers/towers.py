"""The node's towers, and the backup of each revoked state for them."""

import asyncio
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress

from msgspec import msgpack
from msgspec.structs import replace

from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.backend.store.journal import Journal
from node.backend.store.store import Statements, Store
from node.backend.store.tables import TOWER_CHANNELS, TOWER_SESSIONS, TOWERS
from node.backend.towers.dialler import TowerDialler
from node.backend.towers.queue import BackupQueue
from node.backend.towers.records import SessionRecord, TowerRecord
from node.backend.towers.uploader import TowerUploader
from node.bitcoin import justice
from node.channel.model import Channel
from node.channel.onchain.tower_kits import revoked_states
from node.config.model import BackendConfig
from node.crypto.xchacha import NONCE_SIZE
from node.errors import DoesNotExist, ErrorCode, Refused
from node.runtime import logs
from node.runtime.runtime import Runtime

MAX_TOWERS, MAX_ADDRESSES = 16, 8
FLUSH_S, FLUSH_POLL_S = 2.0, 0.02  # at a planned stop

# By name, the key and address of each tower of the cluster. None for one that has not reported its key to this leader yet.
MemberTowers = Callable[[], Mapping[str, tuple[bytes, str] | None]]

log = logs.get("towers")


class TowerClient:
    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        store: Store,
        channels: ChannelRegistry,
        dialler: TowerDialler,
        sweep_script: Callable[[], bytes],
        members: MemberTowers,
    ) -> None:
        self._runtime = runtime
        self._journal = journal
        self._channels = channels
        self.dialler = dialler
        self._sweep_script = sweep_script
        self._members = members
        self._queue = BackupQueue(runtime, journal, store)
        self.by_key: dict[bytes, TowerUploader] = {}
        self._payouts: dict[int, bytes] = {}  # by key index: what each backed-up channel's first kit pays
        self._revoked: list[tuple[ChannelRecord, Channel, Channel]] = []  # for the next transaction
        self._has_commit_hook = False
        self._has_closes = True
        self.too_small = 0  # states since the start whose peer balance did not cover the fee

    def load(self, store: Store) -> None:
        """After the channels."""
        for row in TOWERS.all.read(store):
            self._enter(msgpack.decode(row.data, type=TowerRecord))
        for each in TOWER_SESSIONS.all.read(store):
            session = msgpack.decode(each.data, type=SessionRecord)
            self.by_key[session.tower].load(session)
        self._payouts = dict(TOWER_CHANNELS.all.read(store))
        self._queue.load(store, max((each.record.position for each in self.by_key.values()), default=0))
        self._hook()

    def restored(self) -> Statements:
        """Forget the open sessions, and so never delete them: they may protect channels that this copy lacks."""
        forgotten = [each.forget_open_session() for each in self.by_key.values()]
        return [(TOWER_SESSIONS.delete, [(index,)]) for index in forgotten if index is not None]

    def distrust(self) -> None:
        """As `restored`, for a database that turns out to be an older copy while we run."""
        for tower in self.by_key.values():
            tower.start()  # ends an upload
            if (index := tower.forget_open_session()) is not None:
                self._journal.write(TOWER_SESSIONS.delete, index)

    def resume(self) -> None:
        for tower in self.by_key.values():
            tower.start()

    async def stop(self, *, flush: bool) -> None:
        """`flush`: give the towers that answer a moment to take the last states."""
        with suppress(TimeoutError):
            async with asyncio.timeout(FLUSH_S):
                while flush and any(each.backlog and not each.failure for each in self.by_key.values()):
                    self.on_tick()
                    await asyncio.sleep(FLUSH_POLL_S)
        for tower in self.by_key.values():
            tower.stop()
            tower.store()

    def configure(self, config: BackendConfig) -> None:
        self.dialler.config = config

    # the operator's commands

    def find(self, key: bytes) -> TowerUploader:
        """Raises DoesNotExist."""
        if key not in self.by_key:
            raise DoesNotExist(
                f"key: {key.hex()} is not one of this node's towers; `lnnode tower list` has them"
            )
        return self.by_key[key]

    def add(self, key: bytes, address: str) -> TowerUploader:
        """Add a tower or an address, or activate it again. It also accepts what it has missed. Raises Refused."""
        known = self.by_key.get(key)
        if known is None and len(self.by_key) >= MAX_TOWERS:
            raise Refused(f"the node has {MAX_TOWERS} towers; remove one", error_code=ErrorCode.LIMIT_REACHED)
        record = known.record if known else TowerRecord(key=key, addresses=(), is_active=False)
        if address and not record.member:
            self.dialler.socks_for(address)
            record = replace(record, addresses=tuple(dict.fromkeys((address, *record.addresses))))
        if len(record.addresses) > MAX_ADDRESSES:
            raise Refused(
                f"address: the tower has {MAX_ADDRESSES} addresses; remove one",
                error_code=ErrorCode.LIMIT_REACHED,
            )
        position = record.position if record.is_active else max(record.position, self._trim_queue())
        return self._change(replace(record, is_active=True, position=position, missed_accepted=record.missed))

    def deactivate(self, key: bytes) -> TowerUploader:
        """It gets no more states, and keeps those that it has. Raises Refused."""
        self._trim_queue()
        return self._change(replace(self.find(key).record, is_active=False))

    def remove(self, key: bytes, address: str = "") -> None:
        """Forget a tower, or one of its addresses. The states that it has stay there. Raises Refused."""
        record = self.find(key).record
        if record.member:
            raise Refused(
                f'key: the tower "{record.member}" is a member; use `lnnode remove {record.member}`'
            )
        if not address:
            self._forget(key)
        elif address not in record.addresses:
            raise DoesNotExist(f"address: the tower has only {', '.join(record.addresses)}")
        elif len(record.addresses) == 1:
            raise Refused("address: it is the tower's last; leave it out to remove the tower")
        else:
            self._change(replace(record, addresses=tuple(a for a in record.addresses if a != address)))

    def terminate(self, session_id: bytes) -> None:
        """The session takes no more states. Raises DoesNotExist."""
        for tower in self.by_key.values():
            for index in tower.sessions:
                if self.dialler.session_id(index) == session_id:
                    tower.start()  # ends an upload to it
                    tower.retire(index)
                    return
        raise DoesNotExist(f"session_id: {session_id.hex()} is not a session with one of this node's towers")

    def _enter(self, record: TowerRecord) -> TowerUploader:
        made = TowerUploader(self._runtime, self._journal, self._queue, self.dialler, self._live, record)
        self.by_key[record.key] = made
        return made

    def _live(self) -> Mapping[int, bytes]:
        return self._payouts

    def _change(self, record: TowerRecord) -> TowerUploader:
        tower = self.by_key.get(record.key) or self._enter(record)
        tower.record = record
        tower.store(always=True)
        tower.start()
        self._hook()
        return tower

    def _forget(self, key: bytes) -> None:
        self._trim_queue()
        tower = self.by_key.pop(key)
        tower.stop()
        self._journal.write(TOWERS.delete, key)
        for index in tower.sessions:
            self._journal.write(TOWER_SESSIONS.delete, index)
        self._hook()

    # the channels

    def _hook(self) -> None:
        is_wanted = any(each.record.is_active for each in self.by_key.values())
        self._channels.on_revoked = self._note if is_wanted else None
        if is_wanted and not self._has_commit_hook:
            self._has_commit_hook = True
            self._journal.before_commit(self._back_up_all)

    def _note(self, record: ChannelRecord, before: Channel) -> None:
        self._revoked.append((record, before, record.channel))

    def _back_up_all(self) -> None:
        """Queue the kits in the transaction that stores their revocations. In one go they take less CPU time."""
        revoked, self._revoked = self._revoked, []
        for each in revoked:
            self._back_up(*each)

    def _back_up(self, record: ChannelRecord, before: Channel, after: Channel) -> None:
        script, feerate_per_kw = self._sweep_script(), self.dialler.config.towers.feerate_per_kw
        if len(script) not in justice.DUST_SAT:
            self._miss("the wallet has given no native segwit address")
            return
        try:
            states = revoked_states(before, after, record.keys, script, feerate_per_kw)
        except Exception:  # a bug here must not stop the channel
            log.exception("internal_error", channel=before.channel_id.hex())
            self._miss("internal error")
            return
        for state in states:
            if state.kit is None:
                self.too_small += 1
                continue
            if record.key_index not in self._payouts:
                self._payouts[record.key_index] = script
                self._journal.write(TOWER_CHANNELS.add, record.key_index, script)
            blob = justice.encrypt(state.kit, state.txid, self._runtime.entropy(NONCE_SIZE))
            self._queue.add(record.key_index, feerate_per_kw, justice.hint_of(state.txid), blob)

    def _miss(self, why: str) -> None:
        for tower in self.by_key.values():
            if tower.record.is_active:
                tower.miss(1, why)

    def closed(self, record: ChannelRecord) -> None:
        """The channel is closed for good, so its states are no longer needed."""
        if self._payouts.pop(record.key_index, None) is not None:
            self._journal.write(TOWER_CHANNELS.delete, record.key_index)
            self._has_closes = True

    def payouts(self) -> Iterator[tuple[str, bytes]]:
        """For a wallet migration: the scripts that towers may still pay."""
        for record in self._channels.by_id.values():
            if (
                script := self._payouts.get(record.key_index)
            ) and not record.channel.is_force_close_confirmed:
                yield (
                    f"towers hold penalties for channel {record.channel.channel_id.hex()} that pay it",
                    script,
                )

    # timers

    def on_tick(self) -> None:
        for tower in self.by_key.values():
            tower.limit_backlog(self.dialler.config.towers.max_backlog)
            if self._has_closes:
                tower.find_obsolete()
            tower.on_tick()
        self._has_closes = False

    def beat(self) -> None:
        self._follow_members()
        self._trim_queue()

    def _trim_queue(self) -> int:
        """Store the towers' progress, and delete the rows that all have. Returns the position for a new tower.

        Without an active tower, the rows that the last one lacked wait for the next, while their channels may be open.
        """
        for tower in self.by_key.values():
            tower.store()
        positions = (each.record.position for each in self.by_key.values() if each.record.is_active)
        position = min(positions, default=self._queue.deleted if self._payouts else self._queue.newest)
        self._queue.delete(position)
        return position

    def _follow_members(self) -> None:
        members = self._members()
        for key, tower in list(self.by_key.items()):
            if name := tower.record.member:
                found = members.get(name)
                if name not in members or (found is not None and found[0] != key):
                    self._replace_member(tower, found)
        for name, found in members.items():
            if found is None:
                continue
            key, address = found
            if (known := self.by_key.get(key)) is None:
                self._change(
                    TowerRecord(key=key, addresses=(address,), member=name, position=self._trim_queue())
                )
            # a member must not redirect another tower by claiming its key
            elif known.record.member == name and known.record.addresses != (address,):
                self._change(replace(known.record, addresses=(address,)))

    def _replace_member(self, tower: TowerUploader, successor: tuple[bytes, str] | None) -> None:
        """A member has left, or has a new key. Then it has lost its directory, and so its states."""
        old = tower.record
        self._forget(old.key)
        if successor is not None and successor[0] not in self.by_key:
            record = replace(old, key=successor[0], addresses=(successor[1],), backed_up=0)
            if lost := sum(each.applied for each in tower.sessions.values()):
                log.error("tower_missed_states", tower=record.member, why="it has a new key")
            self._change(replace(record, missed=old.missed + lost))
