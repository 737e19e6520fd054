"""Force closes in a fee spike, while an unconfirmed splice has the wallet's UTXOs."""

import pytest
from in_process_cli import wallet_sat
from msgspec.structs import replace
from splice_town import in_a_splice_town
from town import elapse

from node.channel import size_scaling
from node.channel.deadlines import DOUBT_BLOCKS
from node.crypto.hashes import sha256
from node.errors import Refused
from node.waits.wait_table import RECLAIM_BLOCKS

PREIMAGE = b"p" * 32


async def splice_with_every_utxo(town, node, left_sat=500_000):
    return await town.splice(node, await wallet_sat(node.ask) - left_sat, feerate_per_kw=500)


def spike(town, *, evicts):
    town.rpc("setblockmintxfee", 0.0005)
    town.rpc("setfeeestimate", 1, 0.0006)
    if evicts:
        town.rpc("setmempoolminfee", 0.0003)
        (name,) = town.rpc("getrawmempool")
        town.chain.node.chain.mempool.remove(bytes.fromhex(name)[::-1])


async def owed(node, payer):
    """The payer is gone before the node can give it the preimage. Returns their channel's id."""
    held = await node.ask("invoice", amount_msat=300_000_000, hold=True, payment_hash=sha256(PREIMAGE).hex())
    payer.begin("pay", bolt11=held["bolt11"])
    await elapse(1)
    (htlc,) = (await node.ask("htlcs"))["htlcs"]
    payer.kill()
    await elapse(1)
    node.begin("settle", preimage=PREIMAGE.hex())
    await elapse(1)
    return htlc["channel_id"]


async def is_claimed_by_a_force_close(town, node, channel_id):
    if not (await node.ask("closes"))["closes"]:
        await node.ask("forceclose", channel_id=channel_id)
    await elapse(1)
    for _ in range(4):
        await town.blocks(1)
    (close,) = (await node.ask("closes"))["closes"]
    return "htlc_delayed" in [each["what"] for each in close["claims"]]


def make_zero_conf(town):
    town.make_zero_conf()
    channels = town.alice.backend.channels
    channels.policy = replace(channels.policy, splice_depth=0)  # as an opener that trusts its peer


@pytest.mark.parametrize(
    ("name", "payer", "evicts"),
    [("alice", "bob", False), ("alice", "bob", True), ("bob", "alice", False), ("bob", "alice", True)],
)
def test_the_inputs_of_a_stuck_splice_pay_for_an_htlc(name, payer, evicts):
    async def story(town):
        await splice_with_every_utxo(town, town[name])
        channel_id = await owed(town[name], town[payer])
        spike(town, evicts=evicts)
        assert await is_claimed_by_a_force_close(town, town[name], channel_id)

    in_a_splice_town(story)


@pytest.mark.parametrize(("name", "payer"), [("alice", "bob"), ("bob", "alice"), ("bob", "carol")])
def test_an_evicted_zero_conf_splice_is_put_back_for_an_htlc(name, payer, monkeypatch):
    monkeypatch.setattr(size_scaling, "SAFETY", 0)  # or the opener waits for a block all the same

    async def story(town):
        make_zero_conf(town)
        made = await splice_with_every_utxo(town, town[name])
        await town.pay_both_ways()
        channel_id = await owed(town[name], town[payer])
        spike(town, evicts=True)
        if payer == "carol":  # another channel's close does so only near its deadline
            (htlc,) = (await town[name].ask("htlcs"))["htlcs"]
            await town.blocks(htlc["blocks_left"] - 24)
        assert await is_claimed_by_a_force_close(town, town[name], channel_id)
        assert town.rpc("getrawtransaction", made["txid"], True)["confirmations"]

    in_a_splice_town(story)


def test_a_splice_that_cannot_be_put_back_gives_its_inputs_to_another_channel_in_the_last_blocks():
    async def story(town):
        bob = town.bob
        await splice_with_every_utxo(town, bob, left_sat=22_000)  # too little change for CPFP
        channel_id = await owed(bob, town.carol)
        spike(town, evicts=True)
        town.rpc("setmempoolminfee", 0.0005)
        (htlc,) = (await bob.ask("htlcs"))["htlcs"]
        await town.blocks(htlc["blocks_left"] - 15)
        assert not town.rpc("getrawmempool")
        assert await is_claimed_by_a_force_close(town, bob, channel_id)

    in_a_splice_town(story)


def test_a_splice_that_our_only_commitment_spends_is_never_double_spent():
    async def story(town):
        make_zero_conf(town)
        await splice_with_every_utxo(town, town.alice)
        await town.pay_both_ways()
        town.bob.kill()
        town.carol.kill()
        spike(town, evicts=True)
        await town.alice.ask("forceclose", channel_id=town.channel_id)
        chain = town.alice.backend.chain
        assert not chain.contributions.shared.overdue(chain.height + RECLAIM_BLOCKS)

    in_a_splice_town(story)


@pytest.mark.parametrize("evicts", [False, True])
def test_the_inputs_of_a_stuck_splice_pay_for_a_zero_fee_commitment_after_a_restart(evicts):
    async def story(town):
        await splice_with_every_utxo(town, town.alice)
        channel_id = await owed(town.alice, town.bob)
        spike(town, evicts=evicts)
        await town.restart(town.alice)
        await town.blocks(DOUBT_BLOCKS)
        assert await is_claimed_by_a_force_close(town, town.alice, channel_id)
        await town.reconciled(town.alice)

    settings = {"features": {"splicing": True, "zero_fee_commitments": True}}
    in_a_splice_town(story, alice=settings, bob=settings)


def test_the_stress_test_counts_the_fee_of_a_splice_that_has_to_be_replaced():
    async def story(town):
        alice, bob = town.alice, town.bob
        town.rpc("sendmany", "", {(await alice.ask("newaddress"))["address"]: 0.01 for _ in range(12)})
        await town.blocks(1)
        made = await town.splice(alice, await wallet_sat(alice.ask) - 500_000, feerate_per_kw=10_000)
        await owed(bob, alice)
        slow, fast = [(await bob.ask("stress", feerate_per_kw=each))["we_close"] for each in (12_000, 9_000)]
        assert fast["cpfp_fee_sat"] < made["fee_sat"] < slow["cpfp_fee_sat"]

    in_a_splice_town(story)


def test_the_rbf_of_a_splice_leaves_the_anchor_reserve():
    async def story(town):
        await splice_with_every_utxo(town, town.alice, left_sat=15_000)
        await town.alice.ask("bumpsplice", channel_id=town.channel_id, feerate_per_kw=1_500)
        with pytest.raises(Refused, match="anchor reserve"):
            await town.alice.ask("bumpsplice", channel_id=town.channel_id, feerate_per_kw=6_000)

    in_a_splice_town(story)


@pytest.mark.parametrize("name", ["alice", "bob"])
def test_an_evicted_splice_is_rebroadcast_with_the_withdrawal_that_it_spends(name):
    async def story(town):
        node = town[name]
        parent = await node.ask("withdraw", address=(await node.ask("newaddress"))["address"])
        await elapse(1)
        made = await town.splice(node, 1_200_000)
        assert town.rpc("getmempoolentry", made["txid"])["depends"] == [parent["txid"]]
        for each in (made, parent):
            town.chain.node.chain.mempool.remove(bytes.fromhex(each["txid"])[::-1])
        assert not town.rpc("getrawmempool")
        for _ in range(2):
            await town.block_of()
        assert made["txid"] in town.rpc("getrawmempool")

    in_a_splice_town(story)


def test_a_migration_waits_for_a_splice_that_pays_the_old_wallet():
    async def story(town):
        made = await town.splice(town.bob, -100_000)
        assert any(made["txid"] in why for why, _ in town.bob.backend.migration._payers())

    in_a_splice_town(story)
