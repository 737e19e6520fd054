"""A channel's on-chain state matches the current chain after reorgs, evictions and restarts."""

import asyncio

import pytest
from backend_bench import Bench
from crash_story import onion
from msgspec.structs import replace

from node.backend.chain.watch.offline_reorgs import reorg_events
from node.backend.chain.watch.recent_blocks import NOWHERE, ProcessedBlocks
from node.bitcoin.transaction import Transaction, TxIn, TxOut, parse, txid_of
from node.channel import events as ev
from node.channel.commitments import published
from node.channel.model import ChannelLifecycle, FundingSpend, SecondStageOutput
from node.channel.onchain.spends import IRREVOCABLE_BLOCKS
from node.crypto.hashes import sha256
from node.wire.bolt4 import HopPayload

AHEAD_BLOCKS = 50
OLD_CHANNEL_BLOCKS = 300


async def height(bench) -> int:
    """The chain's, once the backend knows it too."""
    await bench.until(lambda: bench.backend.chain.height == bench.chain.chain.height)
    await bench.settle()
    return bench.backend.chain.height


async def mine_empty(bench, count=1) -> None:
    """Blocks that leave the mempool where it is."""
    script = await bench.chain.client("").new_script()
    for _ in range(count):
        bench.chain.chain.mine(script, 1, [])
    await height(bench)


async def two_channels(chain, tmp_path):
    """Alice can pay Bob through us; her channel's funding is in the last block."""
    bench = await Bench(tmp_path / "node", chain).start()
    alice, bob = bench.peer("alice"), bench.peer("bob")
    frontend = bench.frontend()
    for peer in (bob, alice):
        await bench.connect(peer, frontend)
    await bench.open_to(bob)
    await bench.open_from(alice)
    return bench, alice, bob


async def take_back_funding(chain, alice) -> None:
    """A reorganisation, after which Alice's coins are somewhere else."""
    client = chain.client("")
    chain.chain.invalidate(chain.chain.tip.hash)
    chain.chain.mempool.remove(txid_of(alice.funding_tx))
    await client.unlock(alice.funding_tx)
    coin = parse(alice.funding_tx).inputs[0]
    sat = (await client.txout(*coin.outpoint)).sat - 10_000
    elsewhere = Transaction(
        2, (TxIn(*coin.outpoint),), (TxOut(sat, await client.new_script()),), 0
    ).serialize()
    await client.send_raw_transaction(await client.sign(elsewhere, {}))
    chain.mine(10)


def pay(bench, alice, bob, secret: bytes, amount_msat: int) -> None:
    """Alice pays Bob through us."""
    us, expiry = bench.backend.node_id, bench.chain.chain.height + AHEAD_BLOCKS
    hop = HopPayload(
        amt_to_forward=amount_msat,
        outgoing_cltv_value=expiry,
        short_channel_id=bench.record(bob).channel.alias,
    )
    last = HopPayload(amt_to_forward=amount_msat, outgoing_cltv_value=expiry)
    packet = onion(us, sha256(secret), (us, hop), (bob.node_id, last))
    bob.answers = {sha256(secret): lambda id_: ev.Fulfill(id_, secret)}
    alice.do(alice.half, ev.Add(99, amount_msat + 200_000, sha256(secret), expiry + 80, packet))


@pytest.mark.parametrize("is_down", [False, True])
async def test_nothing_is_forwarded_for_a_channel_whose_funding_is_gone(chain, tmp_path, is_down):
    bench, alice, bob = await two_channels(chain, tmp_path)
    if is_down:
        await bench.drop()
    await take_back_funding(chain, alice)
    if is_down:
        await bench.start()
        frontend = bench.frontend()
        for peer in (alice, bob):
            await bench.connect(peer, frontend)
    await height(bench)
    before = bench.record(bob).channel.local_msat
    assert bench.record(alice).channel.short_channel_id is None
    pay(bench, alice, bob, b"paid with nothing".ljust(32), 100_000_000)
    await bench.settle()
    assert bench.record(bob).channel.local_msat == before
    assert not alice.channel.offered, "the payment was failed"
    await bench.drop()


async def test_a_mutual_close_that_was_reorganised_away_while_we_were_down_is_not_buried(chain, tmp_path):
    bench, alice, _ = await two_channels(chain, tmp_path)
    record = bench.record(alice)
    closing = asyncio.ensure_future(bench.backend.commands.close(channel_id=record.channel.channel_id.hex()))
    await bench.until(closing.done)
    await bench.settle()
    (block,) = chain.mine(1)
    await bench.until(lambda: record.channel.spent is not None and record.channel.spent.height > 0)
    await bench.settle()
    await bench.drop()

    chain.chain.invalidate(block)
    close = txid_of(record.channel.spent.tx)
    chain.chain.mempool.remove(close)
    await bench.start()
    await mine_empty(bench, 8)
    assert bench.record(alice).channel.phase is ChannelLifecycle.CLOSING
    assert close in chain.chain.mempool.entries, "it was published again"
    chain.mine(6)
    await height(bench)
    assert record.channel.channel_id not in bench.backend.channels.by_id
    await bench.drop()


async def test_a_commitment_that_leaves_the_mempool_ends_nothing(chain, tmp_path):
    bench, alice, _ = await two_channels(chain, tmp_path)
    record = bench.record(alice)
    seen = await chain.client("").send_raw_transaction(published(alice.channel, alice.half.keys))
    await bench.until(lambda: record.channel.spent is not None)
    assert record.channel.phase is ChannelLifecycle.NORMAL
    assert not record.channel.is_usable
    chain.chain.mempool.remove(seen)
    chain.mine(1)
    await bench.until(lambda: record.channel.is_usable)
    await bench.drop()


# bolt5.general.watch
async def test_a_close_that_left_block_and_mempool_while_we_were_down_is_made_by_us(chain, tmp_path):
    bench, alice, _ = await two_channels(chain, tmp_path)
    record = bench.record(alice)
    seen = await chain.client("").send_raw_transaction(published(alice.channel, alice.half.keys))
    (block,) = chain.mine(1)
    await bench.until(lambda: record.channel.phase is ChannelLifecycle.FORCE_CLOSED)
    await bench.settle()
    await bench.drop()
    chain.chain.invalidate(block)
    chain.chain.mempool.remove(seen)
    await bench.start()
    await bench.until(lambda: record.channel.local_commit.txid in chain.chain.mempool.entries)
    await bench.drop()


async def test_spends_in_blocks_that_were_not_told_to_the_end_are_looked_for_anew(chain, tmp_path):
    """Believed for ever, such a spend would keep us from claiming the output."""
    bench, alice, _ = await two_channels(chain, tmp_path)
    record = bench.record(alice)
    tip = await chain.client("").best_block()
    second = SecondStageOutput(from_output=0, txid=bytes(32), output_index=0, sat=1_000, height=tip.height)
    record.channel = replace(
        record.channel,
        spent=FundingSpend(
            "remote",
            published(alice.channel, alice.half.keys),
            tip.height,
            outputs={0: tip.height, 1: tip.height + 1},
            second=(second, replace(second, from_output=2, spent_height=tip.height + 1)),
        ),
    )
    found = [event async for _, event in reorg_events(chain.client(""), [record], ProcessedBlocks((tip,)))]
    assert found == [ev.OutputUnspent(1), ev.OutputUnspent(2, is_second=True)]
    await bench.drop()


async def test_channels_that_close_are_at_hand_until_they_are_over(chain, tmp_path):
    bench, alice, _ = await two_channels(chain, tmp_path)
    channels, record = bench.backend.channels, bench.record(alice)
    assert not channels.closing
    await chain.client("").send_raw_transaction(published(alice.channel, alice.half.keys))
    chain.mine()
    await height(bench)
    assert list(channels.closing.values()) == [record]

    await bench.drop()
    await bench.start()
    channels, record = bench.backend.channels, bench.record(alice)
    assert list(channels.closing.values()) == [record]
    while record.channel.phase is not ChannelLifecycle.CLOSED:
        chain.mine(IRREVOCABLE_BLOCKS)
        await height(bench)
    channels.apply(record, ev.FundingUnspent())
    assert not channels.closing
    await bench.drop()


class Asked:
    """The embedded chain, whose clients note the blocks that are read and the transactions that are sent."""

    def __init__(self, inner, notes=None) -> None:
        self._inner, self.notes = inner, [] if notes is None else notes

    def __getattr__(self, name):
        return getattr(self._inner, name)

    def client(self, wallet=None) -> "Asked":
        return Asked(self._inner.client(wallet), self.notes)

    async def block(self, block_hash):
        self.notes.append("block")
        return await self._inner.block(block_hash)

    async def block_txids(self, block_hash):
        self.notes.append("txids")
        return await self._inner.block_txids(block_hash)

    async def send_raw_transaction(self, tx):
        self.notes.append("transaction")
        return await self._inner.send_raw_transaction(tx)


async def test_a_block_that_funded_many_channels_is_read_once(chain, tmp_path):
    bench, alice, bob = await two_channels(chain, tmp_path)
    records = 10 * [bench.record(alice), bench.record(bob)]
    client = Asked(chain).client("")
    assert not [each async for each in reorg_events(client, records, NOWHERE)]
    assert client.notes == ["txids", "txids"]
    await bench.drop()


async def test_a_restart_reads_only_what_came_meanwhile(chain, tmp_path):
    bench, _, _ = await two_channels(chain, tmp_path)
    chain.mine(OLD_CHANNEL_BLOCKS)
    await height(bench)
    await bench.drop()
    bench.chain = Asked(chain)
    await bench.start()
    chain.mine(2)
    await height(bench)
    assert bench.chain.notes == ["block", "block"]
    await bench.drop()


async def test_what_was_mined_is_not_sent_again(chain, tmp_path, capsys):
    bench, _, _ = await two_channels(chain, tmp_path)
    assert bench.backend.store.rows("SELECT why FROM publishes") == [("funding",)]
    await bench.drop()
    bench.chain = Asked(chain)
    await bench.start()
    chain.mine(1)
    await height(bench)
    assert "transaction" not in bench.chain.notes
    assert "not_published" not in capsys.readouterr().out
    chain.mine(IRREVOCABLE_BLOCKS)
    await height(bench)
    assert not bench.backend.store.rows("SELECT why FROM publishes"), "too deep to come back"
    await bench.drop()
