"""A whole backend whose bitcoind is behind, pruned, -blocksonly or failing."""

import asyncio
from struct import pack

import pytest

from node.backend.store.tables import PUBLIC_FUNDINGS
from node.chain.sync_health import MAX_BEHIND, MAX_BLOCK_GAP_S
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.model import ChannelLifecycle
from node.config.model import BitcoindConfig
from node.crypto.hashes import sha256
from node.doctor import backend as doctor_backend
from node.errors import Refused
from node.gossip.graph import ChannelAdded, ChannelRemoved

on_core = pytest.mark.parametrize("ledger", ["core"], indirect=True)
on_embedded = pytest.mark.parametrize("ledger", ["embedded"], indirect=True)
SECRET, LATE = sha256(b"under way"), sha256(b"late")
MISC_ERROR, NOT_FOUND, INTERNAL_ERROR = -1, -5, -32603
READS = (
    *("getblockhash", "getblock", "getblockheader", "getblockchaininfo", "getnetworkinfo"),
    *("gettxout", "gettxspendingprevout", "getrawtransaction"),
)


@pytest.fixture
async def two(rig):
    """With a channel from Alice and one to Bob."""
    rig.bench.changes["bitcoind"] = BitcoindConfig(poll_interval_s=0.01)  # from the next restart on
    rig.ledger.give(3_000_000, 3_000_000)
    await rig.bench.open_from(rig.alice)
    await rig.bench.open_to(rig.bob)
    await rig.seen()
    return rig


async def alarms(rig, word):
    return [each for each in await rig.ask("alarms") if word in each["text"]]


async def assert_no_new_htlcs(rig):
    """A forward, a payment to us and one of ours; all would have time enough even by the real height."""
    failed, received = len(rig.alice.told(fx.HtlcFailed)), len(rig.bob.receives)
    await rig.forward(LATE, ahead=200)
    invoice = await rig.ask("invoice", amount_msat=5_000_000, expiry_s=86_400)
    rig.ledger.height += 200
    await rig.pay_us(rig.alice, invoice["bolt11"])
    rig.ledger.height -= 200
    assert (len(rig.alice.told(fx.HtlcFailed)), len(rig.bob.receives)) == (failed + 2, received)
    with pytest.raises(Refused, match="no new payments now"):
        await rig.ask("keysend", node_id=rig.bob.node_id.hex(), amount_msat=1_000_000)
    retry = ev.Add(0, 1_000_000, LATE, rig.height + 200, bytes(1_366))
    assert isinstance(rig.bench.backend.htlcs.offer(rig.channel(rig.bob).channel_id, retry), str)


@on_embedded
async def test_no_new_htlcs_while_catching_up_and_old_ones_settle(two):
    await two.forward(SECRET, ahead=100)
    chain, client = two.bench.backend.chain, two.bench.backend.client
    allowed, read, old = asyncio.Semaphore(2), client.block, chain.height

    async def gated_block(block_hash):
        await allowed.acquire()
        return await read(block_hash)

    client.block = gated_block
    two.ledger.mine(30)
    await two.bench.until(lambda: chain.height == old + 2)
    assert two.bench.backend.htlcs.late_height == old + 30
    await assert_no_new_htlcs(two)
    two.bob.do(two.bob.half, ev.Fulfill(0, SECRET))
    await two.bench.settle()
    assert [told.preimage for told in two.alice.told(fx.HtlcFulfilled)] == [SECRET]

    client.block = read
    allowed.release()
    await two.seen()
    await two.forward(sha256(b"again"))
    assert len(two.bob.receives) == 2


@on_embedded
async def test_no_new_htlcs_once_bitcoind_has_failed_for_long(two):
    bench = two.bench
    two.ledger.failing = dict.fromkeys(READS, MISC_ERROR)
    await bench.until(lambda: bench.backend.chain.failure)
    bench.runtime.time_s += MAX_BLOCK_GAP_S + 1
    for frontend in bench.frontends:
        frontend.link.heard_s = bench.runtime.time_s
    await assert_no_new_htlcs(two)


@on_embedded
async def test_an_htlc_held_before_a_restart_is_settled_while_catching_up(two):
    invoice = await two.ask("invoice", amount_msat=5_000_000, hold=True)
    two.ledger.height += 200
    await two.pay_us(two.alice, invoice["bolt11"])
    two.ledger.moved()
    await two.restart()
    backend = two.bench.backend
    backend.client.block = lambda _: asyncio.Event().wait()
    two.ledger.mine(30)
    await two.bench.until(lambda: backend.chain.health.stale_height_problem)
    await two.meet(two.alice)  # now her HTLC is decided again
    await two.ask("settle", preimage=invoice["preimage"])
    assert (len(two.alice.told(fx.HtlcFulfilled)), two.alice.told(fx.HtlcFailed)) == (1, [])


@on_core
async def test_headers_without_blocks_count_towards_the_height(two):
    ledger, backend, old = two.ledger, two.bench.backend, two.height
    previous, time_s = (
        bytes.fromhex(ledger.rpc("getbestblockhash"))[::-1],
        ledger.rpc("getblockchaininfo")["time"],
    )
    for ahead in range(1, MAX_BEHIND + 2):
        headers = (pack("<I32s32xIII", 1 << 29, previous, time_s + ahead, 0x207FFFFF, n) for n in range(256))
        header = next(each for each in headers if sha256(sha256(each))[-1] < 0x7F)
        ledger.rpc("submitheader", header.hex())
        previous = sha256(sha256(header))
        await backend.chain.look()
        assert backend.htlcs.late_height == old + ahead
    await assert_no_new_htlcs(two)


@on_embedded
@pytest.mark.parametrize("code", [MISC_ERROR, NOT_FOUND])
@pytest.mark.parametrize("method", READS)
async def test_each_read_fails_in_turn_and_the_watcher_recovers(two, method, code):
    """While we are down, Alice's close confirms and Bob's is broadcast. It confirms, after a reorg, as the call fails."""
    bench, ledger = two.bench, two.ledger
    await bench.drop()
    ledger.mine_only(two.commitment_of(two.alice))
    first = two.height
    ledger.rpc("sendrawtransaction", two.commitment_of(two.bob).hex())
    await bench.start()
    chain = bench.backend.chain
    ledger.failing[method] = code  # before the watcher's first call
    ledger.calls.clear()

    async def some_rounds():
        count = ledger.calls.count("getblockhash")
        await bench.until(lambda: ledger.calls.count("getblockhash") > count + 10)

    def closes():
        return [(spent := two.channel(peer).spent) and spent.height for peer in (two.alice, two.bob)]

    await chain.look()
    ledger.mine_only()
    await some_rounds()
    ledger.rpc("invalidateblock", ledger.rpc("getbestblockhash"))
    ledger.mine(2)
    await some_rounds()
    assert method in ledger.calls
    if method in ("getblock", "getblockhash", "getblockheader"):  # no block can be followed without them
        assert await alarms(two, "can't be followed")
        assert all(two.channel(peer).funding.height for peer in (two.alice, two.bob)), "no reorg is made up"
        ledger.failing.clear()
    await bench.until(lambda: closes() == [first, first + 1])
    ledger.failing.clear()
    await two.blocks()
    await bench.until(lambda: not (chain.failure or chain.mempool_failure or chain.unread))


@on_core
async def test_a_close_in_a_pruned_block_stops_only_its_channel(two):
    bench, ledger = two.bench, two.ledger
    await bench.drop()
    ledger.restart("-prune=1", "-fastprune")
    ledger.mine_only(two.commitment_of(two.alice))
    closed = two.height
    ledger.mine(600)
    assert ledger.rpc("pruneblockchain", two.height - 288) >= closed
    ledger.mine_only(two.commitment_of(two.bob))
    bench.changes["assume_channels_valid"] = True
    for _ in range(2):  # a restart does not forget what was not read
        await two.restart()
        assert two.channel(two.bob).phase is ChannelLifecycle.FORCE_CLOSED
        (alarm,) = await alarms(two, "pruned")
        assert two.id_of(two.alice) in alarm["text"]
        assert "-reindex" in alarm["remedy"]
    await two.meet(two.alice)
    await two.pay_us(two.alice, (await two.ask("invoice", amount_msat=5_000_000))["bolt11"])
    assert two.alice.told(fx.HtlcFailed), "her channel is closed: an HTLC in it is worth nothing"
    await bench.open_to(await two.peer("carol"))


@on_core
async def test_blocksonly_raises_an_alarm_and_a_breach_is_punished(two):
    revoked = two.commitment_of(two.alice)
    await two.pay_us(two.alice, (await two.ask("invoice", amount_msat=100_000_000))["bolt11"])
    two.ledger.failing["estimatesmartfee"] = (
        INTERNAL_ERROR  # Core's answer in that mode; the ledger scripts this call
    )
    assert not await alarms(two, "-blocksonly")
    two.ledger.restart("-blocksonly")
    await two.bench.backend.chain.look()
    assert await alarms(two, "-blocksonly")
    await two.restart()
    assert await alarms(two, "-blocksonly")
    assert "-blocksonly" in str(await doctor_backend._mempool(two.ledger.client(), ""))
    before_sat = two.ledger.balance()
    two.ledger.mine_only(revoked)
    await two.seen()
    await two.blocks(3)
    assert two.ledger.balance() - before_sat > 0.98 * two.channel(two.alice).funding_sat
    two.ledger.restart()
    await two.bench.backend.chain.look()
    assert not await alarms(two, "-blocksonly")


def announcement(chain_hash, short_channel_id):
    keys = b"".join(b"\2" + bytes([n]) * 32 for n in range(1, 5))
    return pack(">H256sH32sQ", 256, b"", 0, chain_hash, short_channel_id) + keys


async def test_a_restart_reads_no_block_for_a_public_channel(rig):
    """Coinbase outputs stand in for the funding outputs; the last channel's does not exist, like a spent one."""
    bench, ledger = rig.bench, rig.ledger
    ids = [*(height << 40 for height in range(101, 106)), 106 << 40 | 9]
    for each in ids:  # as an earlier release left them: without their txids
        bench.backend.graph_service.change(ChannelAdded(announcement(bench.backend.chain_hash, each), 1_000))
    await rig.blocks(1)
    for blocks in (len(ids), 0):
        ledger.calls.clear()
        await rig.restart()
        await bench.until(lambda: list(bench.backend.graph.spent) == ids[-1:])
        await bench.settle()
        assert ledger.calls.count("getblock") == blocks

    bench.backend.graph_service.change(ChannelRemoved(ids[-1]))
    await bench.settle()
    assert sorted(row.short_channel_id for row in PUBLIC_FUNDINGS.all.read(bench.backend.store)) == ids[:-1]
    assert len(bench.backend.chain._watcher._watches.spends) == len(ids) - 1
