"""The revocation log of a closed channel is deleted in batches."""

from backend_bench import Bench
from force_closes import close, mine, paid

from lnsim.stages.world.checks.sizes import attributes_within
from node.backend.channels import revocation_log_pruner
from node.backend.channels.revocation_log_pruner import RevocationLogPruner
from node.backend.store.sqlite_store import SqliteStore
from node.backend.store.tables import REVOCATION_LOG, REVOCATION_LOG_OF_NUMBER, TABLES, RevocationLogRow
from node.channel import events as ev
from node.channel.model import ChannelLifecycle, RevokedHtlc
from node.channel.onchain.revoked import RevocationLogEntry, encode
from node.channel.onchain.spends import IRREVOCABLE_BLOCKS
from node.crypto.hashes import ripemd160
from node.wire.features import ChannelType

COUNT = "SELECT COUNT(*) FROM gone_htlcs"


def kept(store) -> int:
    return store.rows(COUNT)[0][0]


async def test_history_is_deleted_when_nothing_can_come_back(chain, tmp_path) -> None:
    bench = await Bench(tmp_path / "node", chain).start()
    await bench.between_two(ChannelType(anchors=True))
    alice, bob = bench.peers
    record = bench.record(alice)
    await paid(bench, alice, bob)
    before = kept(bench.backend.store)
    assert before
    await close(bench, alice)
    await mine(bench, 144 + 2)
    assert kept(bench.backend.store) == before, "a reorganisation may bring it back"
    await mine(bench, IRREVOCABLE_BLOCKS)
    assert record.channel.phase is ChannelLifecycle.CLOSED
    bench.backend.revocation_pruner.on_tick()
    await bench.settle()
    assert kept(bench.backend.store) == before // 2, "Bob's channel goes on"
    await bench.drop()


async def test_nothing_in_memory_names_a_public_channel_that_is_history(chain, tmp_path) -> None:
    bench = await Bench(tmp_path / "node", chain).start()
    peer = bench.peer("neighbour")
    await bench.connect(peer, bench.frontend())
    await bench.open_from(peer, announce=True)
    record = bench.record(peer)
    await mine(bench, 5)
    peer.do(peer.half, ev.NewBlock(chain.chain.height))
    await bench.until(lambda: bench.backend.graph.channels)

    def naming_it():
        found = attributes_within(bench.backend)
        return [
            name for name, held in found if isinstance(held, dict | set) and record.channel.channel_id in held
        ]

    await close(bench, peer)
    await bench.backend.announcer.on_tick()
    assert naming_it()
    await mine(bench, 144 + 2)
    await mine(bench, IRREVOCABLE_BLOCKS)
    assert record.channel.phase is ChannelLifecycle.CLOSED
    bench.backend.revocation_pruner.on_tick()
    await bench.settle()
    assert naming_it() == []
    await bench.drop()


async def test_a_long_history_goes_step_by_step_over_restarts(chain, tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(revocation_log_pruner, "STEP", 10)
    bench = await Bench(tmp_path / "node", chain).start()
    closed, open_ = bytes(32), bytes([1]) * 32
    rows = [(channel_id, number, number, b"") for channel_id in (closed, open_) for number in range(35)]
    channels = [(closed, 1, b"", 1)]
    store = bench.backend.store
    store.commit([(TABLES["gone_htlcs"].put, rows), (TABLES["channels"].put, channels)])
    for _ in range(2):  # each in a life of its own
        begun = RevocationLogPruner(bench.backend.journal)
        begun.load(store)
        left = []
        for _ in range(2):
            begun.on_tick()
            await bench.settle()
            left.append(kept(store))
    assert left == [50, 50]
    begun.on_tick()
    begun.on_tick()
    await bench.settle()
    assert kept(store) == 35
    await bench.drop()


def test_a_million_updates_fit_into_fifty_megabytes(tmp_path) -> None:
    """An HTLC that comes and goes is two of them; and of the 17th commitment no more is read than it held."""
    store, count = SqliteStore(tmp_path / "db.sqlite"), 20_000
    pages = "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size"
    ((empty,),) = store.rows(pages)
    channel_id = bytes(32)
    rows = []
    for number in range(0, 2 * count, 2):
        htlc = RevokedHtlc(offered=True, payment_hash160=ripemd160(b"%d" % number), cltv_expiry=800_000)
        rows.append(
            RevocationLogRow(channel_id, number + 1, number, encode((RevocationLogEntry(number, htlc),)))
        )
    store.commit([(REVOCATION_LOG.put, rows)])
    ((full,),) = store.rows(pages)
    assert 1_000_000 / (2 * count) * (full - empty) < 50_000_000
    (found,) = REVOCATION_LOG_OF_NUMBER.read(store, channel_id, 17, 17)
    assert found.data == rows[8].data
    store.close()
