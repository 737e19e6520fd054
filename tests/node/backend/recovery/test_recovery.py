"""Static channel backups: when and where they are written, peer storage, and recovery from them."""

import asyncio
import shutil

import pytest
from backend_bench import Bench, FastStore
from channel_updates import update

from node.backend.recovery.peer_storage import FORGET_AFTER_BLOCKS, PeerStorageServer
from node.backend.recovery.static_backups import FILE
from node.backend.store.identity import backup_secret
from node.backend.store.store import StoreUnavailable
from node.channel.model import ChannelLifecycle
from node.channel.static_backup import MAX_BLOB_SIZE, pack, unpack
from node.config.backup import ChannelBackupConfig
from node.errors import Refused
from node.wire.bolt1 import PeerStorage, PeerStorageRetrieval
from node.wire.bolt2 import ChannelReestablish
from node.wire.codec import Message, encode

PERIOD_S = 61.0


class Place:
    """One node and Alice; with a channel, if it is opened."""

    def __init__(self, bench: Bench) -> None:
        self.bench, self.alice = bench, bench.peer("alice")

    async def connect(self) -> None:
        self.alice.heard.clear()
        await self.bench.connect(self.alice, self.bench.frontend())
        await self.bench.settle()

    @property
    def secret(self) -> bytes:
        return backup_secret(bytes.fromhex((self.bench.directory / "seed").read_text()))

    def kept(self, name: str = FILE) -> set[bytes]:
        """Channels in the file."""
        path = self.bench.directory / name
        return {each.channel_id for each in unpack(self.secret, path.read_bytes()).channels}

    async def say(self, message: Message) -> None:
        self.alice.outbox.append(encode(message))
        await self.bench.settle()

    async def pass_time(self) -> None:
        for _ in range(2):
            self.bench.runtime.time_s += PERIOD_S
            self.bench.backend.recovery.peer_storage.on_tick()
            self.bench.backend.recovery.backups.on_tick()
            await self.bench.settle()

    def heard(self, kind: type) -> list:
        return [message for message in self.alice.heard if isinstance(message, kind)]

    async def lose(self) -> None:
        """All but the seed."""
        seed = (self.bench.directory / "seed").read_bytes()
        await self.bench.drop()
        for path in self.bench.directory.iterdir():
            path.unlink()
        (self.bench.directory / "seed").write_bytes(seed)


@pytest.fixture
async def place(chain, tmp_path):
    command = f"cat > {tmp_path}/elsewhere"
    bench = Bench(tmp_path / "node", chain, channel_backup=ChannelBackupConfig(command=command))
    made = Place(await bench.start())
    await made.connect()
    yield made
    assert not bench.runtime.failures
    await bench.drop()


async def test_it_is_written_with_each_channel_that_comes_and_goes(place, tmp_path) -> None:
    bench = place.bench
    assert not (bench.directory / FILE).exists(), "a new node has nothing to say, and a copy elsewhere may"
    await bench.open_from(place.alice)
    first = bench.record(place.alice).channel.channel_id
    assert place.kept() == {first}
    assert (tmp_path / "elsewhere").read_bytes() == (bench.directory / FILE).read_bytes()
    await bench.open_to(place.alice)
    assert len(place.kept()) == 2


async def test_what_fails_is_said_and_tried_again_and_payments_go_on(place) -> None:
    bench = place.bench
    (bench.directory / FILE).mkdir()
    await bench.open_from(place.alice)
    assert "channel_backup.file" in bench.backend.recovery.backups.failure
    assert bench.record(place.alice).channel.is_usable
    (bench.directory / FILE).rmdir()
    await place.pass_time()
    assert bench.backend.recovery.backups.failure == ""
    assert place.kept()


async def test_a_database_that_is_lost_alone_is_made_up_for_by_the_file_beside_it(place) -> None:
    bench = place.bench
    await bench.open_from(place.alice)
    kept = (bench.directory / FILE).read_bytes()
    await place.lose()
    (bench.directory / FILE).write_bytes(kept)
    await bench.start()
    await bench.settle()
    assert bench.record(place.alice).channel.phase is ChannelLifecycle.DATA_LOSS
    assert place.kept()
    await place.connect()
    assert place.alice.channel.phase is ChannelLifecycle.FORCE_CLOSED


async def test_a_file_that_can_not_be_read_is_never_written_over(place) -> None:
    bench = place.bench
    await bench.drop()
    (bench.directory / FILE).write_bytes(b"of another node")
    await bench.start()
    await bench.settle()
    assert (bench.directory / f"{FILE}.unread").read_bytes() == b"of another node"


async def test_what_the_database_knows_is_not_taken_up_be_it_open_or_over(place, tmp_path) -> None:
    bench = place.bench
    await bench.open_from(place.alice)
    record, copy = bench.record(place.alice), tmp_path / "copy"
    copy.write_bytes((bench.directory / FILE).read_bytes())
    assert await ask(bench, source=str(copy)) == []
    assert record.channel.phase is ChannelLifecycle.NORMAL
    closing = asyncio.ensure_future(bench.backend.commands.close(channel_id=record.channel.channel_id.hex()))
    await bench.until(closing.done)
    await bench.settle()
    for _ in range(8):
        bench.chain.mine(1)
        await bench.until(lambda: bench.backend.chain.height == bench.chain.chain.height)
        await bench.settle()
    assert record.channel.phase is ChannelLifecycle.CLOSED
    assert await ask(bench, source=str(copy)) == []
    assert place.kept() == set()


async def ask(bench: Bench, **arguments) -> list:
    asked = asyncio.ensure_future(bench.backend.commands.recover(**arguments))
    await bench.until(asked.done)
    return asked.result()


async def test_a_file_that_is_none_is_refused_with_its_name(place, tmp_path) -> None:
    with pytest.raises(Refused, match="absolute path"):
        await ask(place.bench, source="x")
    with pytest.raises(Refused, match="nowhere: No such file"):
        await ask(place.bench, source=str(tmp_path / "nowhere"))
    (tmp_path / "other").write_bytes(pack(bytes(32), 1, ()))
    with pytest.raises(Refused, match="other: is damaged, or of another seed"):
        await ask(place.bench, source=str(tmp_path / "other"))


async def test_a_peer_keeps_it_too_and_is_told_again_only_where_it_does_not_bring_it(place) -> None:
    bench = place.bench
    await place.pass_time()
    assert place.heard(PeerStorage) == [], "we have nothing in channels yet"
    await bench.open_from(place.alice)
    await place.pass_time()
    (told,) = place.heard(PeerStorage)
    assert len(told.blob) == MAX_BLOB_SIZE

    for brings in (True, False):
        place.alice.disconnect()
        await place.connect()
        if brings:
            await place.say(PeerStorageRetrieval(told.blob))
        await place.pass_time()
        assert len(place.heard(PeerStorage)) == (0 if brings else 1)


async def test_what_a_peer_leaves_here_comes_back_before_all_else(place) -> None:  # bolt1.peer_storage.keep
    bench = place.bench
    await place.say(PeerStorage(b"of a stranger"))
    await bench.open_from(place.alice)
    for blob in (b"first", b"last"):
        await place.say(PeerStorage(blob))
    await place.pass_time()
    for _ in range(2):
        await bench.drop()
        await bench.start()
        await place.connect()
        first, second = place.alice.heard[:2]
        assert first == PeerStorageRetrieval(b"last")  # bolt1.peer_storage.newest, bolt1.peer_storage.back
        assert isinstance(second, ChannelReestablish)


# bolt1.peer_storage.forget
async def test_what_a_peer_left_is_forgotten_two_weeks_after_its_last_channel(place) -> None:
    bench, heights = place.bench, iter((9, 10, 11, 10 + FORGET_AFTER_BLOCKS))
    stored = "SELECT gone_height FROM peer_storage"
    await bench.open_from(place.alice)
    await place.say(PeerStorage(b"mine"))
    depot = PeerStorageServer(
        bench.backend.journal, bench.backend.channels, bench.backend.recovery, lambda: next(heights)
    )
    await place.pass_time()
    depot.load(bench.backend.store)
    depot.on_tick()
    bench.backend.channels.by_peer.clear()
    for expected in ([(0,)], [(10,)], []):
        depot.on_tick()
        await bench.settle()
        assert bench.backend.store.rows(stored) == expected


async def test_no_file_that_was_set_aside_replaces_another(place) -> None:
    bench = place.bench
    for content in (b"first", b"second"):
        await bench.drop()
        (bench.directory / FILE).write_bytes(content)
        await bench.start()
        await bench.settle()
    assert {path.read_bytes() for path in bench.directory.glob("*.unread*")} == {b"first", b"second"}


async def test_a_file_that_is_put_back_while_we_run_is_taken_up_before_it_is_replaced(place) -> None:
    bench = place.bench
    await bench.open_from(place.alice)
    lost, kept = place.kept(), (bench.directory / FILE).read_bytes()
    await place.lose()
    await bench.start()
    await bench.settle()
    (bench.directory / FILE).write_bytes(kept)
    bob = bench.peer("bob")
    await bench.connect(bob, bench.frontend())
    await bench.open_from(bob)
    assert place.kept() == lost | {bob.channel.channel_id}


@pytest.mark.parametrize("how", ["database copy", "machine snapshot"])
async def test_a_stale_database_does_not_replace_the_commands_copy(place, tmp_path, how) -> None:
    bench, old, elsewhere = place.bench, tmp_path / "old", tmp_path / "elsewhere"
    await bench.open_from(place.alice)
    await bench.drop()
    shutil.copytree(bench.directory, old)
    await bench.start()
    await place.connect()
    await update(bench, place.alice)
    bob = bench.peer("bob")
    await bench.connect(bob, bench.frontend("f2"))
    await bench.open_from(bob)
    newest = elsewhere.read_bytes()
    await bench.drop()
    shutil.rmtree(bench.directory)
    shutil.copytree(old, bench.directory)
    if how == "database copy":
        for name in (FILE, "watermark"):
            (bench.directory / name).unlink()

    await bench.start(accept_older=how == "database copy")
    await place.connect()
    await bench.drop()
    await bench.start()
    carol = bench.peer("carol")
    await bench.connect(carol, bench.frontend())
    await bench.open_from(carol)
    assert elsewhere.read_bytes() == newest
    assert any("channel_backup.command" in each["text"] for each in await bench.backend.commands.alarms())

    await ask(bench, source=str(elsewhere))
    await bench.until(lambda: elsewhere.read_bytes() != newest)
    assert len(unpack(place.secret, elsewhere.read_bytes()).channels) == 3


class UnreadableStore(FastStore):
    is_unreachable = False

    def rows(self, sql, parameters=()):
        if self.is_unreachable:
            raise StoreUnavailable("for the test")
        return super().rows(sql, parameters)


async def test_a_peers_copy_is_not_replaced_before_it_is_taken_up(place) -> None:
    bench = place.bench
    await bench.open_from(place.alice)
    await place.pass_time()
    (told,) = place.heard(PeerStorage)
    await place.lose()
    store = UnreadableStore(bench.directory / "db.sqlite")
    await bench.start(store)
    await place.connect()
    place.alice.halves.clear()
    await bench.open_from(place.alice, temporary_channel_id=bytes([7]) * 32, funding_sat=900_000)

    store.is_unreachable = True
    await place.say(PeerStorageRetrieval(told.blob))
    await place.pass_time()
    assert place.heard(PeerStorage) == []
    store.is_unreachable = False
    await bench.until(lambda: len(place.kept()) == 2)
