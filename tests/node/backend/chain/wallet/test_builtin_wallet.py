"""The built-in wallet in a backend, on both chains. Each test ends with `scantxoutset` equal to the balance."""

import asyncio
import shutil

import pytest
from backend_bench import Bench, FastStore
from chain_rig import Rig
from ledgers import sat
from wallets import ON_BOTH_WALLETS, ONLY_BITCOIND, ONLY_BUILTIN, Watcher, answer, scanned

from node.backend.chain.bitcoind.chain_client import BitcoindRpcError, ChainUnavailable
from node.backend.chain.wallet import scanner
from node.backend.chain.wallet.choice import kind_of, stored_kind
from node.backend.store.tables import WALLET_TRANSACTIONS
from node.bitcoin.transaction import parse
from node.config.model import BackendConfig, BitcoindConfig
from node.config.wallet import WalletConfig
from node.errors import AlreadyDone, Invalid, Misconfigured, Refused
from node.wallet.addresses import CHANGE_WINDOW
from node.wallet.keys import KeyPath

pytestmark = ONLY_BUILTIN
EMBEDDED = pytest.mark.parametrize("ledger", ["embedded"], indirect=True)
WALLET_RPCS = {"getwalletinfo", "listunspent", "getnewaddress", "getbalances", "lockunspent", "loadwallet"}


async def balance(rig):
    shown = await rig.ask("wallet")
    return shown["confirmed_sat"], shown["unconfirmed_sat"]


async def address(rig, **options):
    return (await rig.ask("newaddress", **options))["address"]


async def withdraw(rig, amount_sat=None, **options):
    options = {"address": rig.ledger.rpc("getnewaddress"), "feerate_per_kw": 500} | options
    return (await rig.ask("withdraw", amount_sat=amount_sat, **options))["txid"]


async def rbf(rig, txid, feerate_per_kw, max_fee_sat=None, **options):
    work = rig.bench.backend.chain.manual.rbf(
        bytes.fromhex(txid)[::-1], feerate_per_kw, max_fee_sat, **options
    )
    name, fee_sat = await answer(rig.bench, work)
    return name[::-1].hex(), fee_sat


def tx_of(rig, txid):
    return parse(bytes.fromhex(rig.ledger.rpc("getrawtransaction", txid)))


def mempool(rig):
    return rig.ledger.rpc("getrawmempool")


def double_spend(ledger, txid):
    """The miner's wallet pays the inputs of its transaction to itself."""
    inputs = parse(bytes.fromhex(ledger.rpc("getrawtransaction", txid))).inputs
    places = [{"txid": each.txid[::-1].hex(), "vout": each.vout} for each in inputs]
    held_sat = sum(sat(ledger.rpc("gettxout", p["txid"], p["vout"], False)["value"]) for p in places)
    bare = ledger.rpc(
        "createrawtransaction", places, {ledger.rpc("getnewaddress"): (held_sat - 200_000) / 1e8}
    )
    return ledger.rpc("signrawtransactionwithwallet", bare)["hex"]


async def test_both_address_types_are_received_and_spent_without_a_wallet_in_bitcoind(rig):
    for kind, amount in (("bech32", 0.01), ("bech32m", 0.02)):
        rig.ledger.rpc("sendtoaddress", await address(rig, address_type=kind), amount)
    assert await balance(rig) == (0, 3_000_000)
    await rig.blocks()
    txid = await withdraw(rig, 2_500_000, feerate_per_kw=2_500)
    entry, tx = rig.ledger.rpc("getmempoolentry", txid), tx_of(rig, txid)
    fee_sat = sat(entry["fees"]["base"])
    assert 10 * entry["vsize"] <= fee_sat <= 10 * (entry["vsize"] + 2)
    assert len(tx.inputs) == 2
    assert rig.height - 100 < tx.locktime <= rig.height, "anti-fee-sniping"
    assert await balance(rig) == (500_000 - fee_sat, 0)
    newest, *deposits = await rig.ask("transactions")
    assert (newest["txid"], newest["sat"], newest["fee_sat"]) == (txid, -2_500_000 - fee_sat, fee_sat)
    assert sorted(each["sat"] for each in deposits) == [1_000_000, 2_000_000]
    assert not WALLET_RPCS & set(rig.ledger.calls)
    with pytest.raises(Invalid, match="use bech32 or bech32m"):
        await address(rig, address_type="p2sh-segwit")


async def test_a_deposit_that_is_replaced_or_reorged_out_is_not_counted(rig):
    ledger = rig.ledger
    first = ledger.rpc("sendtoaddress", await address(rig), 0.01)
    assert await balance(rig) == (0, 1_000_000)
    ledger.rpc("sendrawtransaction", double_spend(ledger, first))
    assert await balance(rig) == (0, 0)
    await rig.blocks()

    second = ledger.rpc("sendtoaddress", await address(rig), 0.02)
    rival = double_spend(ledger, second)
    await rig.blocks()
    assert await balance(rig) == (2_000_000, 0)
    await rig.bench.drop()
    ledger.rpc("invalidateblock", ledger.rpc("getbestblockhash"))
    ledger.mine_only()
    await rig.bench.start()
    assert await balance(rig) == (0, 2_000_000)
    ledger.mine_only(bytes.fromhex(rival))
    assert await balance(rig) == (0, 0)
    assert {(each["txid"], each["replaced"]) for each in await rig.ask("transactions")} == {
        (first, True),
        (second, True),
    }


async def test_a_coinbase_counts_once_it_is_mature(rig):
    rig.ledger.rpc("generatetoaddress", 1, await address(rig))
    rig.ledger.mine(99)
    shown = await rig.ask("wallet")
    assert (shown["confirmed_sat"], shown["immature_sat"], await rig.ask("coins")) == (0, 5_000_000_000, [])
    with pytest.raises(Refused):
        await withdraw(rig, 100_000)
    rig.ledger.mine()
    assert await withdraw(rig, 100_000) in mempool(rig)


async def test_dust_is_in_the_balance_and_costs_nothing(rig):
    rig.ledger.give(1_000_000, 546, 1_000, 3_000)
    shown = await rig.ask("wallet")
    assert (shown["confirmed_sat"], shown["free_sat"]) == (1_004_546, 1_003_000)
    txid = await withdraw(rig, feerate_per_kw=25_000)  # at which the 3,000 sat cost 6,800
    assert (len(tx_of(rig, txid).inputs), len(tx_of(rig, txid).outputs)) == (1, 1)
    (small,) = [f"{each['txid']}:{each['output']}" for each in await rig.ask("coins") if each["sat"] == 1_000]
    assert await withdraw(rig, coins=[small]) in mempool(rig), "coin control can spend it"


async def test_an_evicted_withdrawal_keeps_its_inputs_and_is_rebroadcast(rig):
    rig.ledger.give(1_000_000)
    txid = await withdraw(rig, 300_000)
    await rig.bench.drop()
    rig.ledger.evict(txid)
    rig.ledger.failing["sendrawtransaction"] = -26
    await rig.bench.start()
    confirmed_sat, pending_sat = await balance(rig)
    assert (confirmed_sat, await rig.ask("coins")) == (0, [])
    assert 699_000 < pending_sat < 700_000
    assert not (await rig.ask("transactions"))[0]["replaced"]
    rig.ledger.failing.clear()
    await rig.blocks(empty=True)
    await rig.bench.until(lambda: mempool(rig) == [txid])


@EMBEDDED
async def test_a_withdrawal_is_stored_before_it_is_broadcast(rig):
    rig.ledger.give(1_000_000)
    backend, asked = rig.bench.backend, []

    async def killed(tx, **_):
        asked.append([row.tx for row in WALLET_TRANSACTIONS.all.read(backend.store) if row.is_sent] == [tx])
        await asyncio.Future()

    backend.client.send_raw_transaction = killed
    sending = asyncio.ensure_future(
        backend.commands.withdraw(address=rig.ledger.rpc("getnewaddress"), amount_sat=9_000)
    )
    await rig.bench.until(lambda: asked)
    await rig.bench.drop()
    sending.cancel()
    assert (asked, mempool(rig)) == ([True], [])
    await rig.bench.start()
    await rig.bench.until(lambda: len(mempool(rig)) == 1)


@EMBEDDED
async def test_a_rejected_withdrawal_is_never_sent_and_an_unanswered_one_is(rig):
    rig.ledger.give(1_000_000)
    rig.ledger.failing["sendrawtransaction"] = -26
    with pytest.raises(Refused, match="injected"):
        await withdraw(rig, 300_000)
    rig.ledger.failing.clear()
    await rig.restart()
    assert (await balance(rig), mempool(rig), len(await rig.ask("transactions"))) == ((1_000_000, 0), [], 1)

    client = rig.bench.backend.client

    async def unanswered(*_, **__):
        del client.send_raw_transaction
        raise ChainUnavailable("no answer")

    client.send_raw_transaction = unanswered
    with pytest.raises(Refused, match="may have been sent"):
        await withdraw(rig, 300_000)
    await rig.bench.until(lambda: len(mempool(rig)) == 1)


@EMBEDDED
async def test_a_withdrawal_that_went_out_is_not_reported_as_failed(rig):
    rig.ledger.give(1_000_000)
    client = rig.bench.backend.client
    send = client.send_raw_transaction

    async def fails_afterwards(tx, **options):
        await send(tx, **options)
        raise BitcoindRpcError(-1, "the answer to a second try")

    client.send_raw_transaction = fails_afterwards
    assert [await withdraw(rig, 300_000)] == mempool(rig)


@EMBEDDED
async def test_an_abandoned_withdrawal_frees_its_inputs(rig):
    rig.ledger.give(1_000_000)
    txid = await withdraw(rig, 300_000)
    with pytest.raises(Refused, match="in the mempool"):
        await answer(rig.bench, rig.bench.backend.wallet.abandon(bytes.fromhex(txid)[::-1]))
    rig.ledger.fill_mempool(50)
    rig.ledger.evict(txid)
    await answer(rig.bench, rig.bench.backend.wallet.abandon(bytes.fromhex(txid)[::-1]))
    rig.ledger.fill_mempool(0)
    await rig.restart()
    assert (await balance(rig), mempool(rig)) == ((1_000_000, 0), [])


@ON_BOTH_WALLETS
@pytest.mark.parametrize("named", [0, 1], ids=["original", "replacement"])
async def test_abandoning_a_withdrawal_abandons_every_version_of_it(rig, named):
    rig.ledger.give(1_000_000)
    first = await withdraw(rig, 300_000)
    second, _ = await rbf(rig, first, 1_000)
    with pytest.raises(Refused, match=f"{second} has replaced it"):
        await rig.ask("abandon", txid=first)
    rig.ledger.failing["sendrawtransaction"] = -26
    rig.ledger.evict(second)
    await rig.ask("abandon", txid=(first, second)[named])
    rig.ledger.failing.clear()
    await rig.restart()
    assert (await balance(rig), mempool(rig)) == ((1_000_000, 0), [])


@EMBEDDED
async def test_a_withdrawal_whose_replacement_has_confirmed_is_not_reported_abandoned(rig):
    rig.ledger.give(1_000_000)
    first = await withdraw(rig, 300_000)
    await rbf(rig, first, 1_000)
    await rig.blocks()
    with pytest.raises(Refused, match="has confirmed"):
        await rig.ask("abandon", txid=first)


@EMBEDDED
async def test_a_withdrawal_in_a_block_that_is_not_scanned_yet_cannot_be_abandoned(rig, monkeypatch):
    monkeypatch.setattr(scanner, "MAX_FOLLOWED", 2)
    monkeypatch.setattr(scanner, "QUICK_S", 0)
    rig.ledger.give(1_000_000)
    txid = await withdraw(rig, 300_000)
    await rig.bench.drop()
    rig.ledger.mine(3)
    rig.ledger.failing["getblock"] = -1
    await rig.bench.start()
    with pytest.raises(Refused, match="has confirmed"):
        await rig.ask("abandon", txid=txid)
    rig.ledger.failing.clear()
    await rig.bench.until(lambda: rig.bench.backend.wallet.progress.rescan_next is None)
    assert (await rig.ask("transactions"))[0]["confirmations"] == 3


@EMBEDDED
async def test_a_withdrawal_is_not_abandoned_while_its_rebroadcast_is_on_its_way(rig):
    rig.ledger.give(1_000_000)
    txid, client = await withdraw(rig, 300_000), rig.bench.backend.client
    send, asked, goes_on = client.send_raw_transaction, [], asyncio.Event()

    async def slow(tx, **options):
        asked.append(tx)
        await goes_on.wait()
        return await send(tx, **options)

    client.send_raw_transaction = slow
    rig.ledger.evict(txid)
    await balance(rig)
    await rig.bench.until(lambda: asked)
    abandoning = asyncio.ensure_future(rig.bench.backend.commands.abandon(txid=txid))
    for _ in range(3):
        await balance(rig)
    goes_on.set()
    with pytest.raises(Refused, match="in the mempool"):
        await answer(rig.bench, abandoning)


@ON_BOTH_WALLETS
async def test_rbf_of_an_evicted_withdrawal_does_not_cancel_a_payment_from_its_change(rig):
    rig.ledger.give(1_000_000)
    first, later = await withdraw(rig, 300_000), await withdraw(rig, 200_000)
    rig.ledger.failing["sendrawtransaction"] = -26
    rig.ledger.evict(first)
    with pytest.raises(Refused, match=f"would cancel {later}"):
        await rbf(rig, first, 5_000)
    await rig.ask("abandon", txid=later)
    rig.ledger.failing.clear()
    second, _ = await rbf(rig, first, 5_000)
    assert mempool(rig) == [second]


@EMBEDDED
async def test_a_recovery_that_skips_old_blocks_finds_the_change_in_later_ones(rig):
    keys = rig.ledger.builtin.keys
    for number in (9, 19, 29):  # as far apart as the node's own change can be
        birthday_height = rig.height + 1
        rig.ledger.rpc("sendtoaddress", keys.address(KeyPath("bech32", True, number)), number / 1_000)
        await rig.blocks()
    await rig.lose_disk()
    rig.bench.changes["wallet"] = WalletConfig(kind="builtin", birthday_height=birthday_height)
    await rig.bench.start()
    await rig.bench.until(lambda: rig.bench.backend.wallet.progress.rescan_next is None)
    assert await balance(rig) == (2_900_000, 0)
    await rig.ask("rescan", from_height=0)
    await rig.bench.until(lambda: rig.bench.backend.wallet.progress.rescan_next is None)


@ON_BOTH_WALLETS
async def test_rbf_pays_the_payee_once(rig):
    rig.ledger.give(1_000_000, 500_000)
    payee = rig.ledger.rpc("getnewaddress")
    (large,) = [
        f"{each['txid']}:{each['output']}" for each in await rig.ask("coins") if each["sat"] > 500_000
    ]
    first = await withdraw(rig, 995_000, address=payee, coins=[large])
    original = rig.ledger.rpc("getrawtransaction", first)
    with pytest.raises(Refused, match="use at least"):
        await rbf(rig, first, 600)
    with pytest.raises(Refused, match="max_fee_sat"):
        await rbf(rig, first, 25_000, 5_000)
    second, fee_sat = await rbf(rig, first, 25_000)
    assert (mempool(rig), rig.ledger.mempool_fees(), len(tx_of(rig, second).inputs)) == (
        [second],
        [fee_sat],
        2,
    )
    with pytest.raises(Refused, match=f"{second} has replaced it"):
        await rbf(rig, first, 50_000)
    rig.ledger.mine_only(bytes.fromhex(original))  # a miner had not heard of the replacement
    await rig.restart()
    assert mempool(rig) == []
    assert [sat(each["amount"]) for each in rig.ledger.rpc("listunspent", 0, 9, [payee])] == [995_000]
    assert (await balance(rig))[0] > 504_000
    with pytest.raises(Refused, match="has confirmed"):
        await rbf(rig, first, 50_000)


async def test_rbf_of_the_whole_balance_takes_the_fee_from_the_amount_if_asked(rig):
    rig.ledger.give(1_000_000)
    first = await withdraw(rig)
    rig.ledger.failing["sendrawtransaction"] = -26
    rig.ledger.evict(first)
    with pytest.raises(Refused, match="insufficient funds"):
        await rbf(rig, first, 5_000)
    rig.ledger.failing.clear()
    second, fee_sat = await rbf(rig, first, 5_000, less_fee=True)
    assert [each.sat for each in tx_of(rig, second).outputs] == [1_000_000 - fee_sat]


@ON_BOTH_WALLETS
async def test_a_funding_is_bumped_by_cpfp_and_nothing_that_it_needs_is_replaced(rig):
    rig.ledger.give(5_000_000)
    parent = await withdraw(rig, 100_000)
    funding = (await rig.ask("open", node_id=rig.bob.node_id.hex(), funding_sat=1_000_000))["funding_txid"]
    with pytest.raises(Refused, match="would cancel that"):
        await rbf(rig, parent, 10_000)
    with pytest.raises(Refused, match="signed for this txid; use `cpfp`"):
        await rbf(rig, funding, 10_000)
    change = max(await rig.ask("coins"), key=lambda coin: coin["sat"])
    for feerate_per_kw in (10_000, 20_000):
        child = await rig.ask("cpfp", coin=f"{funding}:{change['output']}", feerate_per_kw=feerate_per_kw)
        assert set(mempool(rig)) == {parent, funding, child["txid"]}


async def test_no_funding_builds_on_change_that_a_replaced_transaction_can_undo(rig):
    rig.ledger.give(5_000_000)
    second, _ = await rbf(rig, await withdraw(rig, 100_000), 5_000)
    (change,) = await rig.ask("coins")
    for options in ({}, {"coins": [f"{second}:{change['output']}"]}):
        with pytest.raises(Refused, match=r"insufficient funds|may yet be replaced"):
            await rig.ask("open", node_id=rig.bob.node_id.hex(), funding_sat=1_000_000, **options)
    await rig.blocks()
    await rig.bench.open_to(rig.bob)


async def test_an_evicted_funding_keeps_its_inputs_across_a_restart(rig):
    rig.ledger.give(5_000_000)
    funding = (await rig.ask("open", node_id=rig.bob.node_id.hex(), funding_sat=1_000_000))["funding_txid"]
    rig.ledger.failing["sendrawtransaction"] = -26
    rig.ledger.evict(funding)
    assert await rig.ask("coins") == []
    await rig.restart()
    assert await rig.ask("coins") == []
    rig.ledger.failing.clear()
    await rig.blocks(empty=True)
    await rig.bench.until(lambda: mempool(rig) == [funding])


async def test_the_anchor_reserve_is_several_confirmed_utxos_that_payments_leave_alone(rig):
    rig.ledger.give(5_000_000)
    await rig.bench.open_to(rig.bob)
    await withdraw(rig, 1_000_000)
    await rig.bench.open_to(rig.alice)
    await withdraw(rig, 1_000_000)
    assert [each["sat"] for each in await rig.ask("coins") if each["confirmations"]] == [25_000, 25_000]
    await rig.blocks()
    await withdraw(rig)
    assert await balance(rig) == (20_000, 0), "withdrawing all leaves the reserve"


@ON_BOTH_WALLETS
async def test_a_reserve_in_one_utxo_can_be_split(rig):
    rig.ledger.give(5_000_000)
    await rig.bench.open_from(rig.alice)
    chain = rig.bench.backend.chain
    await answer(rig.bench, chain.reserve.look())
    assert (chain.reserve.utxos, chain.reserve.wanted_utxos()) == (1, 2)
    await answer(rig.bench, chain.manual.split_reserve(500))
    with pytest.raises(AlreadyDone):
        await answer(rig.bench, chain.manual.split_reserve(500))
    await rig.blocks()
    await rig.bench.until(lambda: chain.reserve.utxos >= 2)


@EMBEDDED
async def test_restarts_quotes_and_failed_payments_leave_no_gap(rig):
    rig.ledger.give(1_000_000)
    rig.ledger.failing["sendrawtransaction"] = -26
    for _ in range(CHANGE_WINDOW):
        await rig.restart()
        await rig.ask("withdrawfee", outputs={rig.ledger.rpc("getnewaddress"): 5_000})
        with pytest.raises(Refused):
            await withdraw(rig, 5_000)
    rig.ledger.failing.clear()
    await withdraw(rig, 5_000)
    await rig.blocks()
    descriptors = [each.text for each in rig.ledger.builtin.keys.descriptors()]
    assert len(scanned(rig.ledger, descriptors, CHANGE_WINDOW - 1)) == 1
    assert await address(rig) == rig.ledger.builtin.keys.address(KeyPath("bech32", False, 1))


@pytest.mark.parametrize("options", [(), ("-blockfilterindex",)])
async def test_the_seed_alone_finds_the_coins_and_reuses_no_address(rig, options):
    handed_out = [await address(rig) for _ in range(40)] + [await address(rig, address_type="bech32m")]
    rig.ledger.rpc("sendmany", "", dict.fromkeys((handed_out[0], *handed_out[-2:]), 0.01))
    await rig.blocks()
    await withdraw(rig, 1_500_000)
    await rig.blocks()
    before, history = await balance(rig), await rig.ask("transactions")
    handed_out += [await address(rig) for _ in range(3)]
    await rig.lose_disk()
    rig.ledger.restart(*options)
    if options and rig.ledger.version:
        await rig.bench.until(lambda: rig.ledger.rpc("getindexinfo")["basic block filter index"]["synced"])
    rig.ledger.calls.clear()
    await rig.bench.start()
    await rig.bench.until(lambda: rig.bench.backend.wallet.progress.rescan_next is None)
    assert await balance(rig) == before
    assert [(e["txid"], e["sat"]) for e in await rig.ask("transactions")] == [
        (e["txid"], e["sat"]) for e in history
    ]
    assert await address(rig) not in handed_out
    assert (
        (rig.ledger.calls.count("getblock") < 20)
        == bool(options)
        == rig.bench.backend.wallet.progress.uses_filters
    )


@EMBEDDED
async def test_a_rescan_goes_on_after_a_crash_and_counts_no_spent_coin_meanwhile(rig, monkeypatch):
    monkeypatch.setattr(scanner, "QUICK_S", 0)
    rig.ledger.give(1_000_000, 300_000)
    await withdraw(rig, 900_000)
    await rig.blocks()
    spent_in, before = rig.height, await balance(rig)
    await rig.lose_disk()

    async def start_until_stuck():
        await rig.bench.start()
        client, wallet, hashes = rig.bench.backend.client, rig.bench.backend.wallet, []
        stuck, read = bytes.fromhex(rig.ledger.rpc("getblockhash", spent_in))[::-1], client.block

        async def pruned(block_hash):
            hashes.append(block_hash)
            return None if block_hash == stuck else await read(block_hash)

        client.block = pruned
        await rig.bench.until(lambda: wallet.progress.failure)
        assert (wallet.progress.rescan_from, wallet.progress.rescan_next) == (0, spent_in)
        assert await balance(rig) == (300_000, 0)
        with pytest.raises(Refused, match=f"is at block {spent_in}"):
            await address(rig)
        await rig.bench.drop()
        return len(set(hashes))

    assert (await start_until_stuck(), await start_until_stuck()) == (spent_in + 1, 1)
    await rig.bench.start()
    await rig.bench.until(lambda: rig.bench.backend.wallet.progress.rescan_next is None)
    assert await balance(rig) == before


@EMBEDDED
async def test_an_older_copy_of_the_database_learns_what_happened_since(rig, tmp_path, monkeypatch):
    monkeypatch.setattr(scanner, "MAX_FOLLOWED", 2)
    rig.ledger.give(1_000_000)
    await rig.restart()
    await rig.bench.drop()
    shutil.copy(rig.bench.directory / "db.sqlite", tmp_path / "copy")
    await rig.bench.start()
    handed_out = [await address(rig) for _ in range(30)]
    rig.ledger.rpc("sendtoaddress", handed_out[-2], 0.02)
    await rig.blocks(3)
    await withdraw(rig, 2_500_000)
    before = await balance(rig)
    await rig.restart()
    await rig.bench.drop()
    shutil.copy(tmp_path / "copy", rig.bench.directory / "db.sqlite")
    await rig.bench.start(accept_older=True)
    assert await balance(rig) == before
    assert await address(rig) not in handed_out


@EMBEDDED
async def test_a_standby_inherits_the_wallet_with_the_database(ledger, tmp_path, place, wallet_kind):
    leader = Bench(tmp_path / "one", ledger, wallet=WalletConfig(kind=wallet_kind))
    rig = Rig(await leader.start(place.open()))
    ledger.builtin = Watcher(leader)
    ledger.give(1_000_000)
    txid, given, before = await withdraw(rig, 300_000), await address(rig), await balance(rig)
    await leader.drop()
    ledger.evict(txid)
    (tmp_path / "two").mkdir()
    shutil.copy(leader.directory / "seed", tmp_path / "two")
    rig = Rig(await Bench(tmp_path / "two", ledger).start(place.open()))
    await rig.bench.until(lambda: mempool(rig) == [txid])
    assert await balance(rig) == before
    assert await address(rig) != given
    await rig.bench.drop()


@pytest.mark.parametrize(
    ("kind", "named", "stored", "chosen"),
    [
        ("", "", None, "builtin"),
        ("", "hot", None, "bitcoind"),
        ("bitcoind", "", None, "bitcoind"),
        ("builtin", "hot", None, "builtin"),
        ("", "", "bitcoind", "bitcoind"),
        ("", "hot", "builtin", "builtin"),
    ],
)
def test_which_wallet_a_node_gets(kind, named, stored, chosen):
    config = BackendConfig(wallet=WalletConfig(kind=kind), bitcoind=BitcoindConfig(wallet=named))
    assert kind_of(config, stored) == chosen


@EMBEDDED
@ONLY_BITCOIND
async def test_the_wallet_changes_by_a_move_and_never_by_the_configuration(rig):
    rig.ledger.give(5_000_000)
    await rig.bench.open_to(rig.bob)
    await rig.bench.drop()
    store = FastStore(rig.bench.directory / "db.sqlite")
    assert stored_kind(store) == "bitcoind"
    rig.bench.changes["wallet"] = WalletConfig(kind="builtin")
    with pytest.raises(Misconfigured, match=r"wallet\.kind: is builtin, and the database says"):
        await rig.bench.start(store)
    store.close()
    rig.bench.changes["wallet"] = WalletConfig(kind="bitcoind")
    await rig.bench.start()
    await answer(rig.bench, rig.bench.backend.chain.use_builtin_wallet())
    await rig.restart()
    await rig.meet(rig.bob)
    rig.ledger.calls.clear()
    await rig.ask("close", channel_id=rig.id_of(rig.bob))
    await rig.blocks()
    assert 690_000 < (await balance(rig))[0] <= 700_000
    assert not WALLET_RPCS & set(rig.ledger.calls)


@pytest.mark.parametrize("ledger", ["core"], indirect=True)
async def test_bitcoin_core_derives_the_same_coins_from_the_private_descriptors(rig):
    for kind in ("bech32", "bech32m"):
        rig.ledger.rpc("sendtoaddress", await address(rig, address_type=kind), 0.01)
    await rig.blocks()
    await withdraw(rig, 100_000)
    await rig.blocks()
    rig.ledger.rpc("createwallet", "restored", False, True)
    wanted = [
        {"desc": each.text, "timestamp": 0, "active": True, "internal": each.is_change}
        for each in rig.ledger.builtin.keys.descriptors(private=True)
    ]
    assert all(each["success"] for each in rig.ledger.rpc("importdescriptors", wanted, wallet="restored"))
    assert rig.ledger.balance("restored") == (await balance(rig))[0]
