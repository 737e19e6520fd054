"""The wallets' part in interactive transactions: what is reserved, and when it is free again."""

from types import SimpleNamespace

import pytest
import wallets
from backend_bench import ask
from interactive_pair import BOB, CHANNEL, both_parameters, negotiate
from msgspec.structs import replace
from wallets import answer

from node.bitcoin.transaction import TxOut
from node.channel import effects as fx
from node.channel.interactive import signatures
from node.channel.interactive.model import Contribution, ContributionRequest
from node.errors import Refused
from node.feebump.fee_inputs import CandidateUtxo
from node.waits.wait_table import RECLAIM_FROM_PEER_BLOCKS
from node.wallet import contribution
from node.wire import bolt2

REQUEST = ContributionRequest(300_000, 2_000, is_initiator=True)


class Record:
    """In place of a channel, which would only pass these effects on."""

    def __init__(self, channel_id=CHANNEL):
        self.channel = SimpleNamespace(channel_id=channel_id)


class Answers:
    def __init__(self):
        self.events = []

    def apply_all(self, _, event):
        self.events.append(event)


async def signed(bench, request=REQUEST):
    """A funding to which only we contribute, and its witnesses."""
    contributions, record, answers = bench.backend.chain.contributions, Record(), Answers()
    contributions._channels = answers
    ours = await answer(bench, contributions.select(record, request))
    parameters = both_parameters(request.amount_sat, 0, request.feerate_per_kw)
    (tx, _), _ = negotiate(parameters, (ours, Contribution()), (request.previous, ()))
    contributions.run(record, fx.SignContribution(tx))
    await bench.until(lambda: answers.events)
    nothing = bolt2.TxSignatures(tx.parameters.channel_id, tx.txid, ())
    return tx, signatures.signed_tx(signatures.Signing(tx, True, answers.events[0].witnesses, nothing))


def is_reserved(bench, tx):
    return all(bench.backend.chain.fundings.is_reserved(each.outpoint) for each in tx.local_inputs)


async def mine(bench, blocks=1):
    for _ in range(blocks):
        await wallets._block(bench)
        await bench.until(lambda: not bench.backend.chain.contributions._is_following)


@wallets.ON_BOTH_WALLETS
async def test_inputs_stay_reserved_through_a_restart_and_a_replacement_until_buried(chain, start_bench):
    bench = await start_bench(chain)
    tx, raw = await signed(bench)
    await bench.settle()
    await bench.drop()
    await bench.start()
    assert is_reserved(bench, tx)
    coins = (tx.local_inputs[0].outpoint,)
    with pytest.raises(Refused, match="needed by another transaction"):
        await answer(bench, bench.backend.chain.contributions.select(Record(), replace(REQUEST, coins=coins)))
    await chain.client("").send_raw_transaction(raw)

    better, raw = await signed(bench, replace(REQUEST, feerate_per_kw=3_000, previous=(tx,)))
    change = {(tx.txid, n) for n in range(len(tx.outputs))}
    async with bench.backend.chain.fundings.selecting(()) as free:
        assert change.isdisjoint(each.outpoint for each in free), "the peer could void it"
    await chain.client("").send_raw_transaction(raw)

    await mine(bench, 5)
    assert is_reserved(bench, better)
    await mine(bench)
    assert not is_reserved(bench, better)
    (shown,) = [e for e in await ask(bench, "transactions", count=50) if e["txid"] == better.txid[::-1].hex()]
    assert (shown["sat"], shown["fee_sat"]) == (-300_000 - better.fee_sat, better.fee_sat)


@wallets.ON_BOTH_WALLETS
async def test_what_is_given_up_is_free_at_once(chain, start_bench):
    bench = await start_bench(chain)
    backend, before_sat = bench.backend, await answer(bench, bench.backend.chain.reserve.balance_sat())
    tx, _ = await signed(bench)
    assert await answer(bench, backend.chain.reserve.balance_sat()) < before_sat - 300_000

    backend.chain.contributions.run(Record(), fx.ReleaseContribution(tx.txid))

    await answer(bench, backend.chain.fundings.unlock_released())
    assert not await answer(bench, backend.wallet.locked())
    assert await answer(bench, backend.chain.reserve.balance_sat()) == before_sat


@wallets.ON_BOTH_WALLETS
async def test_inputs_that_a_peer_holds_back_are_double_spent(chain, start_bench):
    bench = await start_bench(chain)
    tx, raw = await signed(bench, replace(REQUEST, is_for_peer=True))

    await mine(bench, RECLAIM_FROM_PEER_BLOCKS - 1)
    assert await chain.client("").rejection(raw) is None
    await mine(bench, 2)

    assert not any(await chain.client("").unspent([each.outpoint for each in tx.local_inputs]))
    assert await chain.client("").txout(tx.txid, tx.funding_index) is None


@wallets.ON_BOTH_WALLETS
async def test_a_replacement_takes_a_released_input_only_while_it_is_free(chain, start_bench):
    bench = await start_bench(chain)
    contributions, record = bench.backend.chain.contributions, Record()
    tx, _ = await signed(bench)
    contributions.run(record, fx.ReleaseContribution(tx.txid))  # as once its double spend is buried
    replacement = replace(REQUEST, feerate_per_kw=3_000, previous=(tx,))
    assert (await answer(bench, contributions.select(record, replacement))).inputs
    contributions.release(record)

    coins = tuple(each.outpoint for each in tx.local_inputs)
    await answer(bench, contributions.select(Record(bytes(32)), replace(REQUEST, coins=coins)))

    with pytest.raises(Refused, match="another transaction has taken"):
        await answer(bench, contributions.select(record, replacement))


async def test_a_migration_waits_for_what_bitcoinds_wallet_has_signed(chain, start_bench):
    bench = await start_bench(chain)
    _, raw = await signed(bench)
    with pytest.raises(Refused, match="a channel is being funded"):
        await answer(bench, bench.backend.chain.use_builtin_wallet())
    await chain.client("").send_raw_transaction(raw)
    await mine(bench)

    await answer(bench, bench.backend.chain.use_builtin_wallet())

    assert bench.backend.wallets.kind == "builtin"


@wallets.ON_BUILTIN
async def test_one_transaction_is_signed_for_one_channel_only(chain, start_bench):
    bench = await start_bench(chain)
    tx, _ = await signed(bench)
    contributions, other = bench.backend.chain.contributions, Record(bytes(32))
    again = replace(tx, parameters=replace(tx.parameters, channel_id=bytes(32)))

    contributions.run(other, fx.SignContribution(again))
    await bench.until(lambda: len(contributions._channels.events) == 2)
    contributions.run(other, fx.ReleaseContribution(tx.txid))

    assert "for another channel" in contributions._channels.events[1].reason
    assert is_reserved(bench, tx)


@pytest.mark.parametrize("script", [BOB.script, b"\x51\x20" + bytes(32)])
@pytest.mark.parametrize("utxo_sat", [301_000, 302_000, 303_500, 2_000_000])
def test_the_plan_pays_for_the_shared_input_and_leaves_no_dust(script, utxo_sat):
    request = replace(REQUEST, has_shared_input=True, outputs=(TxOut(0, BOB.script),))
    free = [CandidateUtxo((bytes([n]) * 32, 0), sat, script) for n, sat in enumerate((utxo_sat, 5_000))]

    plan = contribution.plan(request, (), free, 0)

    assert sum(each.sat for each in plan.inputs) == 300_000 + sum(plan.change_sat) + plan.fee_sat
    least_sat = 2 * (42 + 172 + 386 + 124 + 272 * len(plan.inputs) + 124 * len(plan.change_sat))
    assert least_sat <= plan.fee_sat <= least_sat + (0 if plan.change_sat else 1_000 + 2 * 124)
    assert all(sat >= 1_000 for sat in plan.change_sat)
