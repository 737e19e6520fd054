"""bitcoind's wallet is locked, gone, replaced or restarted, or one of its calls fails. On both chains."""

import asyncio

import pytest
from fee_bump_steps import EMBEDDED, mempool, texts_of_alarms, two_channels, until_we_close

from node.channel import events as ev
from node.channel.deadlines import DOUBT_BLOCKS
from node.channel.feerates import for_close
from node.config.model import BitcoindConfig
from node.errors import Refused

NO_WALLET, WHICH_WALLET, MISC_ERROR = -18, -19, -1
WALLET_CALLS = (
    *("getwalletinfo", "getaddressinfo", "getnewaddress", "getbalances", "listunspent", "listlockunspent"),
    *(
        "lockunspent",
        "listsinceblock",
        "gettransaction",
        "abandontransaction",
        "signrawtransactionwithwallet",
    ),
    *("fundrawtransaction", "loadwallet"),
)
LOOKUPS = ("estimatesmartfee", "getmempoolinfo", "getmempoolentry", "gettxspendingprevout", "gettxout")


async def revoked_by_bob(rig):
    revoked = rig.commitment_of(rig.bob)
    await rig.forward(b"1" * 32)
    rig.bob.do(rig.bob.half, ev.Fulfill(0, b"1" * 32))
    await rig.bench.settle()
    return revoked


async def assert_penalized(rig, revoked):
    rig.ledger.mine_only(revoked)
    await rig.seen()
    (penalty,) = await rig.claims("penalty")
    assert penalty["txid"] in rig.ledger.rpc("getrawmempool")


async def test_a_locked_wallet_raises_an_alarm_and_stops_only_what_it_has_to_sign(rig):
    await two_channels(rig, 5_000_000)
    revoked = await revoked_by_bob(rig)
    rig.ledger.rpc("encryptwallet", "a passphrase", wallet="node")
    assert "is locked" in await texts_of_alarms(rig)
    expiry = await rig.owed_by_alice(1, 300_000)
    await until_we_close(rig, expiry)
    await rig.blocks(1)
    assert [claim["txid"] for claim in await rig.claims("htlc_success")] == [None]
    rig.ledger.rpc("walletpassphrase", "a passphrase", 3_600, wallet="node")
    assert "is locked" not in await texts_of_alarms(rig)
    await rig.seen()
    assert [claim["state"] for claim in await rig.claims("htlc_success")] == ["waits for a block"]
    rig.ledger.rpc("walletlock", wallet="node")
    await assert_penalized(rig, revoked)


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(("code", "says"), [(NO_WALLET, "not loaded"), (WHICH_WALLET, "one of several")])
async def test_a_wallet_that_does_not_answer_stops_no_penalty(rig, code, says, restarts):
    await two_channels(rig)
    revoked = await revoked_by_bob(rig)
    rig.ledger.failing = dict.fromkeys(WALLET_CALLS, code)
    if restarts:
        await rig.restart()
    assert says in await texts_of_alarms(rig)
    await assert_penalized(rig, revoked)
    await rig.blocks(2)
    assert rig.ledger.balance() > 8_990_000, "paid to an address that the wallet gave before"


async def test_what_can_wait_is_not_swept_to_a_wallet_that_may_be_lost(rig):
    await rig.bench.open_from(rig.alice)
    rig.ledger.wallet = "lost"
    rig.bench.changes["bitcoind"] = BitcoindConfig(wallet="lost", poll_interval_s=0.2)
    await rig.restart()
    rig.ledger.mine_only(rig.commitment_of(rig.alice))
    await rig.seen()
    assert mempool(rig) == []
    rig.ledger.rpc("createwallet", "lost")
    await rig.blocks(2)
    assert rig.ledger.balance("lost") > 399_000
    assert "was replaced" in await texts_of_alarms(rig)


async def test_a_cooperative_close_by_the_peer_pays_to_todays_wallet(rig):
    alice = rig.alice
    await rig.bench.open_from(alice)
    rig.ledger.rpc("createwallet", "new")
    rig.ledger.wallet = "new"
    await rig.restart()
    await rig.meet(alice)
    alice.do(alice.half, ev.StartMutualClose(1, b"", for_close(alice.channel, alice.policy)))
    await rig.seen()
    await rig.blocks(1)
    assert rig.ledger.balance("new") > 399_000


@EMBEDDED
@pytest.mark.parametrize("method", [*WALLET_CALLS, *LOOKUPS, "submitpackage", "getrawtransaction"])
async def test_no_failing_call_blocks_the_claims_that_do_not_need_it(rig, method):
    """A penalty, a CPFP, an HTLC-success and a balance, all at once."""
    carol = await rig.peer("carol")
    await two_channels(rig, 5_000_000, 4_000_000)
    await rig.bench.open_from(carol)
    revoked = await revoked_by_bob(rig)
    await until_we_close(rig, await rig.owed_by_alice(1, 300_000))
    rig.ledger.sat_per_vbyte = 20
    rig.ledger.failing = {method: MISC_ERROR}
    await rig.ask("forceclose", channel_id=rig.id_of(carol))
    rig.ledger.mine_only(revoked, rig.channel(rig.alice).spent.tx)
    await rig.bench.until(
        lambda: (
            rig.channel(rig.bob).is_force_close_confirmed and rig.channel(rig.alice).is_force_close_confirmed
        )
    )
    await rig.bench.settle()
    await rig.bench.until(lambda: not rig.bench.backend.chain.sweeper._is_running)

    async def unclaimed():
        shown = [
            claim for what in ("penalty", "to_remote", "htlc_success") for claim in await rig.claims(what)
        ]
        assert len(shown) == 3
        return [claim["what"] for claim in shown if claim["txid"] not in rig.ledger.rpc("getrawmempool")]

    needs_it = method in ("listunspent", "signrawtransactionwithwallet")
    assert await unclaimed() == (["htlc_success"] if needs_it else [])
    rig.ledger.failing = {}
    await rig.blocks(1, empty=True)
    assert await unclaimed() == []
    parents = {each.txid for tx in mempool(rig) for each in tx.inputs}
    assert rig.channel(carol).local_commit.txid in parents, "its CPFP child"


async def test_no_fee_comes_out_of_the_anchor_reserve(rig):
    await rig.bench.open_from(rig.alice)
    rig.ledger.give(500_000)
    address = rig.ledger.rpc("getnewaddress")
    with pytest.raises(Refused, match="anchor reserve of 10000 sat"):
        await rig.ask("withdraw", address=address, amount_sat=490_000, feerate_per_kw=15_000)
    with pytest.raises(Refused, match="anchor reserve of 20000 sat"):
        await rig.ask("open", node_id=rig.bob.node_id.hex(), funding_sat=480_000, feerate_per_kw=15_000)
    await rig.ask("withdraw", address=address, feerate_per_kw=15_000)
    assert rig.ledger.balance() == 10_000


async def test_close_refuses_the_feerates_that_the_other_calls_refuse(rig):
    await rig.bench.open_from(rig.alice)
    for feerate_per_kw in (100, 1_000_000):
        with pytest.raises(Refused, match="feerate_per_kw"):
            await rig.ask("close", channel_id=rig.id_of(rig.alice), feerate_per_kw=feerate_per_kw)


async def test_a_utxo_that_the_mempool_has_spent_funds_no_channel(rig):
    rig.ledger.give(3_000_000, 4_000_000)
    coin = (await rig.ask("coins"))[0]
    named = [f"{coin['txid']}:{coin['output']}"]
    await rig.ask("withdraw", address=rig.ledger.rpc("getnewaddress"), amount_sat=50_000, coins=named)
    with pytest.raises(Refused, match="not an unspent output"):
        await rig.ask("open", node_id=rig.bob.node_id.hex(), funding_sat=500_000, coins=named)


async def test_a_funding_keeps_its_utxo_when_bitcoind_forgets_its_locks(rig):
    """The broadcast fails, and is tried again with the next block."""
    rig.ledger.give(3_000_000)
    rig.ledger.failing = {"sendrawtransaction": -26}
    opened = await rig.ask("open", node_id=rig.bob.node_id.hex(), funding_sat=500_000)
    rig.ledger.failing = {}
    rig.ledger.restart()
    with pytest.raises(Refused, match="Insufficient funds"):
        await rig.ask("withdraw", address=rig.ledger.rpc("getnewaddress"), amount_sat=50_000)
    await rig.blocks(1)
    await rig.bench.until(lambda: opened["funding_txid"] in rig.ledger.rpc("getrawmempool"))


async def test_locks_that_bitcoind_will_not_release_block_nothing(rig):
    """Release 0.2.0 left locks on foreign and spent outputs, for which `lockunspent` refuses a whole list."""
    rig.ledger.give(3_000_000, 4_000_000)
    await rig.bench.open_from(rig.alice)
    client, funding = rig.ledger.client(), rig.channel(rig.alice).funding
    inputs = [{"txid": funding.txid[::-1].hex(), "vout": funding.output_index}]
    bare = rig.ledger.rpc("createrawtransaction", inputs, {rig.ledger.rpc("getnewaddress"): 0.02})
    options = {"lockUnspents": True, "fee_rate": 2, "input_weights": [inputs[0] | {"weight": 400}]}
    rig.ledger.rpc("fundrawtransaction", bare, options, wallet="node")
    locked = await client.locked()
    assert len(locked) == 2
    assert await client.unlock_coins(locked) == [(funding.txid, funding.output_index)]
    assert len(await client.wallet_coins()) == 2
    await asyncio.wait_for(rig.bench.open_to(rig.bob), 60)


@EMBEDDED
async def test_our_shutdown_waits_while_the_wallet_may_be_lost(rig):
    alice = rig.alice
    await rig.bench.open_from(alice)
    rig.ledger.wallet = "lost"
    rig.bench.changes["bitcoind"] = BitcoindConfig(wallet="lost", poll_interval_s=0.2)
    await rig.restart()
    await rig.meet(alice)
    alice.do(alice.half, ev.StartMutualClose(1, b"", for_close(alice.channel, alice.policy)))
    await rig.blocks(1)
    assert mempool(rig) == []
    rig.ledger.create_wallet("lost")
    await rig.blocks(3)
    assert rig.ledger.balance("lost") > 399_000


@EMBEDDED
async def test_what_can_wait_is_not_swept_to_a_wallet_that_was_replaced(rig):
    """The new one gives no address yet."""
    await rig.bench.open_from(rig.alice)
    rig.ledger.create_wallet("blank")
    rig.ledger.wallet, rig.ledger.failing = "blank", {"getnewaddress": -4}
    await rig.restart()
    rig.ledger.mine_only(rig.commitment_of(rig.alice))
    await rig.seen()
    assert mempool(rig) == []


@EMBEDDED
async def test_the_unconfirmed_output_of_a_sweep_funds_no_channel(rig):
    """The next fee bump would make the funding invalid."""
    await rig.bench.open_from(rig.alice)
    rig.ledger.give(100_000, 900_000)
    rig.ledger.mine_only(rig.commitment_of(rig.alice))
    await rig.seen()
    (coin,) = [each for each in await rig.ask("coins") if not each["confirmations"]]
    named = [f"{coin['txid']}:{coin['output']}"]
    with pytest.raises(Refused, match="may be replaced"):
        await rig.ask("open", node_id=rig.bob.node_id.hex(), funding_sat=200_000, coins=named)


@EMBEDDED
async def test_our_commitment_gets_no_child_once_the_database_is_known_to_be_stale(rig):
    from stale_copy import revoke_both, roll_back

    rig.ledger.give(5_000_000)
    await revoke_both(rig)
    await roll_back(rig, lambda: rig.ledger.mine(25))
    await rig.blocks(DOUBT_BLOCKS, empty=True)
    await rig.bench.until(lambda: rig.channel(rig.bob).spent)
    await rig.meet(rig.alice)
    before = mempool(rig)
    rig.ledger.sat_per_vbyte = 30
    await rig.blocks(1, empty=True)
    assert mempool(rig) == before
