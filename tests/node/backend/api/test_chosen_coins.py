"""Whoever minds which coins are spent, at which fee, and where a close pays, says so."""

import pytest
from backend_bench import Bench, ask

from node.bitcoin.transaction import TxOut
from node.errors import Refused


@pytest.fixture
async def bench(chain, tmp_path):
    made = await Bench(tmp_path / "node", chain).start()
    await made.connect(made.peer("alice"), made.frontend())
    await made.open_from(made.peers[0])
    yield made
    assert not made.runtime.failures
    await made.drop()


async def coin(bench, sat):
    """A new one of this size."""
    await ask(bench, "withdraw", address=(await ask(bench, "newaddress"))["address"], amount_sat=sat)
    bench.chain.mine()
    (found,) = [each for each in await ask(bench, "coins") if each["sat"] == sat]
    return f"{found['txid']}:{found['output']}"


def newest(bench):
    return list(bench.chain.chain.mempool)[-1]


def spent(bench):
    return [f"{each.txid[::-1].hex()}:{each.vout}" for each in newest(bench).tx.inputs]


async def test_these_coins_are_sent_and_no_others(bench):
    address, name = (await ask(bench, "newaddress"))["address"], await coin(bench, 70_000)
    await ask(bench, "withdraw", address=address, coins=[name], feerate_per_kw=1_000)
    assert spent(bench) == [name]
    (output,) = newest(bench).tx.outputs  # all that the coin held, less the fee
    assert 0 < 70_000 - output.sat < 1_000
    with pytest.raises(Refused, match="not a UTXO that the wallet can spend"):
        await ask(bench, "withdraw", address=address, coins=[name])


async def test_a_channel_is_funded_by_these_coins_at_that_rate(bench):
    name, small = await coin(bench, 400_000), await coin(bench, 50_000)
    peer = bench.peers[0].node_id.hex()
    await ask(bench, "open", node_id=peer, funding_sat=300_000, coins=[name], feerate_per_kw=5_000)
    assert spent(bench) == [name]
    entry = newest(bench)
    assert entry.fee_sat * 1_000 / entry.tx.weight == pytest.approx(5_000, rel=0.02)
    with pytest.raises(Refused, match="the wallet"):
        await ask(bench, "open", node_id=peer, funding_sat=100_000, coins=[small])


async def test_what_another_transaction_needs_is_not_spent_by_its_name(bench):
    """bitcoind would: its locks are for what it chooses itself."""
    name = await coin(bench, 400_000)
    txid, _, output = name.partition(":")
    client, peer = bench.chain.client(""), bench.peers[0].node_id.hex()
    await client.rpc.call("lockunspent", False, [{"txid": txid, "vout": int(output)}])
    with pytest.raises(Refused, match="needed by another transaction"):
        await ask(bench, "open", node_id=peer, funding_sat=300_000, coins=[name])
    place = bytes.fromhex(txid)[::-1], int(output)
    with pytest.raises(Refused, match="needed by another transaction"):
        await bench.backend.chain.fundings.withdraw(TxOut(1_000, b""), 253, [place], less_fee=True, height=0)
    assert await client.locked() == {place}


async def test_a_close_pays_where_the_operator_wants_it(bench):
    address = (await ask(bench, "newaddress"))["address"]
    (channel,) = await ask(bench, "channels")
    await ask(bench, "close", channel_id=channel["channel_id"], address=address)
    script = await bench.chain.client("").script_of(address)
    await bench.settle()
    assert script in [output.script for output in newest(bench).tx.outputs]
    dearer = await ask(bench, "close", channel_id=channel["channel_id"], feerate_per_kw=9_000)
    assert dearer
    await bench.settle()
    assert script in [
        output.script for output in newest(bench).tx.outputs
    ]  # more is paid, and to the same place
    with pytest.raises(Refused, match="address: "):
        await ask(bench, "close", channel_id=channel["channel_id"], address="bc1qnothing")
