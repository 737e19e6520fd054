"""The chain contract: the wallet. Every assertion holds on the embedded chain and on Bitcoin Core."""

import pytest
from contract_kit import (
    ANYONES,
    ELSEWHERE,
    NO_SUCH_HASH,
    Tx,
    Utxo,
    Wallet,
    btc,
    confirmed,
    mempool,
    pay,
    refused,
    send,
    spend,
)
from ledgers import sat

from lnsim.chain.keys import address_of
from node.bitcoin.signed_messages import secret_in
from node.bitcoin.transaction import TxOut

ADDRESS = address_of(ELSEWHERE)


@pytest.fixture
def ledger(shared_ledger):
    return shared_ledger


@pytest.fixture
def wallet(ledger):
    return Wallet(ledger)


def weights(*coins):
    return [coin.place | {"weight": 168} for coin in coins]


# Addresses and balances


def test_new_addresses_belong_to_their_wallet(ledger, wallet):
    address = wallet("getnewaddress", "", "bech32")
    assert address != wallet("getnewaddress", "", "bech32")
    info, valid = wallet("getaddressinfo", address), ledger.rpc("validateaddress", address)
    assert (info["ismine"], info["ischange"], valid["isvalid"]) == (True, False, True)
    assert info["scriptPubKey"] == valid["scriptPubKey"]
    assert wallet("getaddressinfo", wallet("getrawchangeaddress", "bech32"))["ischange"]
    assert not ledger.rpc("getaddressinfo", address)["ismine"]
    with refused(-5):
        wallet("getaddressinfo", "nonsense")
    with refused(-5, "Unknown address type"):
        wallet("getnewaddress", "", "nonsense")
    on_mainnet = ledger.rpc("validateaddress", "bc1qw508d6qejxtdg4y5r3zarvary0c5xw7kv8f3t4")
    assert not on_mainnet["isvalid"]
    assert on_mainnet["error"]


def test_handed_out_addresses_are_listed_and_counted_by_their_descriptor(ledger, wallet):
    paid, unused = (wallet("getnewaddress", "", "bech32") for _ in range(2))
    wallet("getrawchangeaddress", "bech32")
    txid = ledger.rpc("sendtoaddress", paid, "0.001")
    ledger.mine()
    listed = {each["address"]: each["txids"] for each in wallet("listreceivedbyaddress", 0, True)}
    assert listed == {paid: [txid], unused: []}
    descriptors = wallet("listdescriptors")["descriptors"]
    used = {each["internal"]: each["next"] for each in descriptors if each["desc"].startswith("wpkh([")}
    assert used == {False: 2, True: 1}


@pytest.mark.parametrize("kind", ["bech32", "bech32m", "p2sh-segwit"])
def test_the_private_descriptors_have_the_key_of_an_address(wallet, kind):
    wallet("getrawchangeaddress", kind)
    info = wallet("getaddressinfo", wallet("getrawchangeaddress", kind))
    index, script = int(info["hdkeypath"].rpartition("/")[2]), bytes.fromhex(info["scriptPubKey"])
    descriptors = wallet("listdescriptors", True)["descriptors"]
    assert sum(secret_in(each["desc"], index, script) is not None for each in descriptors) == 1


def test_an_unconfirmed_coin_is_safe_only_if_every_input_was_ours(ledger, wallet):
    own, lent = wallet.given(100_000, 200_000)
    (foreign,) = confirmed(ledger, 5_000)
    pay(ledger, wallet.script(), 30_000)
    wallet.send(spend(own, to=wallet.script()))
    mixed = wallet.send(spend(lent, foreign, to=wallet.script()))
    wallet.send(spend(mixed[0], to=wallet.script()))
    safe = {sat(coin["amount"]): coin["safe"] for coin in wallet("listunspent", 0)}
    assert safe == {30_000: False, 99_000: True, 203_000: False}
    assert wallet.balances() == (99_000, 233_000)
    assert wallet.unspent(0, 9_999, [], False) == [99_000]
    with refused(-4, "Insufficient funds"):
        wallet.fund(150_000)
    assert wallet.fund(150_000, include_unsafe=True)
    ledger.mine()
    assert wallet.balances() == (332_000, 0)


def test_listunspent_filters(ledger, wallet):
    small, _ = wallet.given(10_000, 20_000)
    wallet.given(30_000)
    pay(ledger, wallet.script(), 40_000)
    assert wallet.unspent(1) == [10_000, 20_000, 30_000]
    assert wallet.unspent(0, 1) == [30_000, 40_000]
    assert wallet.unspent(0, 9, [address_of(small.script)]) == [10_000, 20_000]
    bounds = {"minimumAmount": btc(20_000), "maximumAmount": btc(30_000)}
    assert wallet.unspent(0, 9, [], True, bounds) == [20_000, 30_000]
    assert len(wallet.unspent(0, 9, [], True, {"maximumCount": 2})) == 2
    (pending,) = wallet("listunspent", 0, 0)
    assert (pending["ancestorcount"], pending["spendable"], pending["solvable"]) == (1, True, True)
    assert pending["ancestorfees"] == sum(ledger.mempool_fees())
    with refused(-3, "Unexpected key"):
        wallet("listunspent", 0, 9, [], True, {"nonsense": 1})


# Locks


def test_a_locked_coin_counts_in_the_balance_and_is_not_offered(wallet):
    first, _ = wallet.given(100_000, 20_000)
    assert wallet("lockunspent", False, [first.place])
    assert (wallet.unspent(), wallet.balances()) == ([20_000], (120_000, 0))
    with refused(-4, "Insufficient funds"):
        wallet.fund(50_000)
    assert wallet.fund(50_000, first)[0].outpoints == [first.outpoint], "unless it is named"
    assert wallet("lockunspent", True, [])
    assert wallet.locked() == {first.outpoint}
    assert wallet("lockunspent", True)
    assert wallet.locked() == set()


@pytest.mark.parametrize("unlock", [False, True])
def test_one_bad_entry_fails_the_whole_lock_list(ledger, wallet, unlock):
    good, other, spent = wallet.given(10_000, 20_000, 30_000)
    wallet.send(spend(spent))
    wallet("lockunspent", False, [(good if unlock else other).place])
    before = wallet.locked()
    for bad, why in [
        (confirmed(ledger, 5_000)[0].place, "unknown transaction"),
        (good.place | {"vout": 9}, "out of bounds"),
        (spent.place, "expected unspent output"),
        (other.place, "expected locked output" if unlock else "already locked"),
    ]:
        with refused(-8, why):
            wallet("lockunspent", unlock, [good.place, bad])
        assert wallet.locked() == before


def test_funding_locks_foreign_inputs_that_lockunspent_cannot_name(ledger, wallet):
    (own,) = wallet.given(100_000)
    (foreign,) = confirmed(ledger, 5_000)
    wallet.fund(50_000, foreign, lockUnspents=True, input_weights=weights(foreign))
    assert wallet.locked() == {own.outpoint, foreign.outpoint}
    with refused(-8, "unknown transaction"):
        wallet("lockunspent", True, [own.place, foreign.place])
    wallet("lockunspent", True, [own.place])
    send(ledger, spend(foreign))
    ledger.mine()
    assert wallet.locked() == {foreign.outpoint}, "a spend that is not the wallet's leaves the lock"
    wallet("lockunspent", True)
    assert wallet.locked() == set()


def test_a_lock_ends_with_a_new_spend_but_not_with_one_that_is_sent_again(ledger, wallet):
    (coin,) = wallet.given(100_000)
    tx = wallet.send(wallet.fund(50_000, lockUnspents=True)[0])
    assert wallet.locked() == set()
    wallet.fund(50_000, coin, lockUnspents=True)
    send(ledger, tx)
    ledger.mine()
    assert wallet.locked() == {coin.outpoint}
    with refused(-8, "expected unspent output"):
        wallet("lockunspent", True, [coin.place])


# Funding and signing


def test_funding_pays_its_feerate_and_places_the_change(wallet):
    wallet.given(100_000)
    tx, fee_sat = wallet.fund(60_000, changePosition=1)
    assert fee_sat == 1_530
    assert [tx[0].sat, tx[1].sat] == [60_000, 40_000 - fee_sat]
    assert wallet.sign(tx).vsize in (152, 153)
    assert wallet.locked() == set()
    less, fee_sat = wallet.fund(100_000, subtractFeeFromOutputs=[0])
    assert (less.parsed.outputs, fee_sat) == ((TxOut(98_780, ELSEWHERE),), 1_220)


def test_change_below_the_discard_threshold_goes_to_the_fee(wallet):
    """Core's threshold is 294 to 980 sat, by its long-term estimate."""
    wallet.given(100_000)
    assert wallet.fund(100_000 - 1_530 - 980)[1] == 1_530
    assert wallet.fund(100_000 - 1_530 - 293)[1] == 1_530 + 293


def test_funding_errors(ledger, wallet):
    (coin,) = wallet.given(100_000)
    (foreign,) = confirmed(ledger, 5_000)
    unknown = Utxo(NO_SUCH_HASH, 0, 5_000, ANYONES)
    for code, why, amount_sat, coins, options in [
        (-4, "Insufficient funds", 100_001, [], {}),
        (-4, "Insufficient funds|exceeds your balance", 99_900, [], {}),
        (-4, "Insufficient funds", 50_000, [], {"minconf": 3}),
        (-4, "amount too small", 329, [], {}),
        (-4, "too small to pay the fee", 1_000, [], {"subtractFeeFromOutputs": [0]}),
        (-4, "preselected coins", 100_000, [coin], {"add_inputs": False}),
        (-4, "Not solvable pre-selected input", 50_000, [foreign], {}),
        (-4, "Unable to find UTXO", 50_000, [unknown], {"input_weights": weights(unknown)}),
        (-8, "changePosition out of bounds", 50_000, [], {"changePosition": 2}),
        (-8, "Cannot specify both", 50_000, [], {"fee_rate": 1}),
        (-3, "Unexpected key", 50_000, [], {"nonsense": 1}),
    ]:
        with refused(code, why):
            wallet.fund(amount_sat, *coins, lockUnspents=True, **options)
        assert wallet.locked() == set()
    wallet.given(50_000_000)
    with refused(-4, "Fee exceeds maximum"):
        wallet.fund(50_000, feeRate=btc(90_000_000))


def test_coins_that_cost_more_than_they_bring_lower_what_can_be_funded(wallet):
    wallet.given(100_000, 600, 600)
    most_sat = 100_000 - 1_220 - 2 * (680 - 600)
    assert wallet.fund(most_sat)[0][0].sat == most_sat
    with refused(-4):
        wallet.fund(most_sat + 1)


def test_funding_prefers_confirmed_coins_and_pays_for_unconfirmed_parents(wallet):
    spent, kept = wallet.given(100_000, 500_000)
    parent = wallet.send(spend(spent, fee=200, to=wallet.script()))
    assert wallet.fund(50_000)[0].outpoints == [kept.outpoint]
    bump_sat = 10 * parent.vsize - 200
    assert wallet.fund(50_000, parent[0])[1] == 1_530 + bump_sat
    wallet("lockunspent", False, [kept.place])
    assert wallet.fund(50_000)[1] == 1_530 + bump_sat
    assert wallet.fund(50_000, feeRate=btc(1_000))[1] == 153


def test_signing_asks_the_chain_for_coins_and_funding_asks_the_wallet(ledger, wallet):
    (coin,) = wallet.given(100_000)
    wallet.send(spend(coin))
    again = spend(coin, fee=5_000)
    assert wallet("signrawtransactionwithwallet", again.hex)["complete"], "spent in the mempool only"
    ledger.mine()
    assert wallet.fund(50_000, coin)[0].outpoints == [coin.outpoint]
    answer = wallet("signrawtransactionwithwallet", again.hex)
    assert (answer["complete"], answer["hex"]) == (False, again.hex)
    assert [error["error"] for error in answer["errors"]] == ["Input not found or already spent"]
    assert wallet("signrawtransactionwithwallet", again.hex, [coin.prevtx])["complete"]


def test_signing_leaves_foreign_inputs_alone(wallet):
    (coin,) = wallet.given(100_000)
    unknown = Utxo(NO_SUCH_HASH, 0, 5_000, ELSEWHERE)
    for prevtxs in ([], [unknown.prevtx]):
        answer = wallet("signrawtransactionwithwallet", spend(unknown, coin).hex, prevtxs)
        assert not answer["complete"]
        assert [error["txid"] for error in answer["errors"]] == [NO_SUCH_HASH]
        assert [len(i.witness) for i in Tx(answer["hex"]).parsed.inputs] == [0, 2]
    with refused(-22):
        wallet("signrawtransactionwithwallet", "00")


def test_sendtoaddress(ledger, wallet):
    def sent(amount_sat, sat_per_vbyte, less_fee=False):
        return wallet(
            "sendtoaddress",
            ADDRESS,
            btc(amount_sat),
            "",
            "",
            less_fee,
            True,
            None,
            "unset",
            None,
            sat_per_vbyte,
        )

    wallet.given(100_000)
    with refused(-6, "Insufficient funds"):
        sent(100_001, 10)
    with refused(-6, "amount too small"):
        sent(329, 10)
    with refused(-6, "lower than the minimum fee rate"):
        sent(50_000, 0.5)
    with refused(-5):
        wallet("sendtoaddress", "nonsense", 1)
    assert {sent(100_000, 10, True)} == mempool(ledger)
    assert (ledger.mempool_fees(), wallet.balances()) == ([1_220], (0, 0))


# Transactions that do not confirm


def test_an_evicted_transaction_keeps_its_inputs_until_it_is_abandoned(ledger, wallet):
    wallet.given(100_000)
    parent = wallet.send(wallet.fund(10_000)[0])
    child = wallet.send(wallet.fund(10_000)[0])
    with refused(-5, "not eligible"):
        wallet("abandontransaction", parent.txid)
    ledger.evict(parent.txid)
    ledger.mine()
    assert (wallet.unspent(), wallet.balances()) == ([], (0, 0))
    shown = wallet("gettransaction", parent.txid)
    assert (shown["confirmations"], shown["trusted"], shown["hex"]) == (0, False, parent.hex)
    wallet("abandontransaction", parent.txid)
    assert (wallet.unspent(), wallet.balances()) == ([100_000], (100_000, 0))
    assert wallet("gettransaction", child.txid)["details"][0]["abandoned"]
    send(ledger, parent)
    assert not wallet("gettransaction", parent.txid)["details"][0]["abandoned"]
    assert wallet.unspent() == [90_000 - 1_530]
    ledger.mine()
    with refused(-5, "not eligible"):
        wallet("abandontransaction", parent.txid)
    for method in ("abandontransaction", "gettransaction"):
        with refused(-5, "non-wallet transaction"):
            wallet(method, NO_SUCH_HASH)


def test_a_cpfp_child_keeps_its_coin_when_its_foreign_parent_is_double_spent(ledger, wallet):
    (coin,) = wallet.given(100_000)
    (funding,) = confirmed(ledger, 500_000)
    ours = send(ledger, spend(funding, first=[TxOut(330, ANYONES)]))
    child = wallet.send(spend(ours[0], coin, to=wallet.script()))
    ledger.mine_only(spend(funding, to=ELSEWHERE).raw)
    assert mempool(ledger) == set()
    assert (wallet.unspent(), wallet("gettransaction", child.txid)["confirmations"]) == ([], 0)
    listed = wallet("listsinceblock", ledger.rpc("getbestblockhash"))["transactions"]
    assert [(e["txid"], e["category"], e["abandoned"]) for e in listed] == [
        (child.txid, "send", False),
        (child.txid, "receive", False),
    ]
    wallet("abandontransaction", child.txid)
    assert wallet.unspent() == [100_000]


def test_a_double_spent_input_frees_the_others_while_the_rival_stands(ledger, wallet):
    (coin,) = wallet.given(100_000)
    (htlc,) = confirmed(ledger, 50_000)
    ours = wallet.send(spend(htlc, coin, to=wallet.script()))
    rival = send(ledger, spend(htlc, fee=9_000, to=ELSEWHERE))
    assert wallet("gettransaction", ours.txid)["mempoolconflicts"] == [rival.txid]
    assert wallet.unspent() == [100_000]
    ledger.evict(rival.txid)
    assert wallet.unspent() == []
    ledger.mine_only(rival.raw)
    block = ledger.rpc("getbestblockhash")
    ledger.mine()
    assert (wallet.unspent(), wallet("gettransaction", ours.txid)["confirmations"]) == ([100_000], -2)
    with refused(-5, "not eligible"):
        wallet("abandontransaction", ours.txid)
    ledger.rpc("invalidateblock", block)
    ledger.evict(rival.txid)
    assert (wallet.unspent(), wallet("gettransaction", ours.txid)["confirmations"]) == ([], 0)


def test_a_replaced_bid_takes_its_coin_back_when_its_replacement_is_evicted(ledger, wallet):
    first_coin, second_coin = wallet.given(100_000, 200_000)
    (htlc,) = confirmed(ledger, 50_000)
    first = wallet.send(spend(htlc, first_coin))
    second = wallet.send(spend(htlc, second_coin, fee=5_000))
    assert wallet("gettransaction", first.txid)["walletconflicts"] == [second.txid]
    assert wallet.unspent() == [100_000]
    ledger.evict(second.txid)
    wallet("abandontransaction", second.txid)
    assert wallet.unspent() == [200_000]


# History


def test_history_has_an_entry_for_each_output_but_change(ledger, wallet):
    (coin,) = wallet.given(100_000)
    since = ledger.rpc("getbestblockhash")
    tx = wallet.send(wallet.fund(60_000)[0])
    received, sent = wallet("listtransactions", "*", 10)
    assert (received["txid"], received["category"], sat(received["amount"])) == (
        coin.txid,
        "receive",
        100_000,
    )
    assert (received["blockhash"], received["blockheight"], received["confirmations"]) == (
        since,
        ledger.height,
        1,
    )
    assert (sent["category"], sent["address"], sat(sent["amount"]), sat(sent["fee"])) == (
        "send",
        ADDRESS,
        -60_000,
        -1_530,
    )
    assert "blockhash" not in sent
    assert sent["time"] > 0
    assert [e["txid"] for e in wallet("listtransactions", "*", 1)] == [tx.txid]
    assert [e["txid"] for e in wallet("listtransactions", "*", 1, 1)] == [coin.txid]
    assert [e["txid"] for e in wallet("listsinceblock", since)["transactions"]] == [tx.txid]
    with refused(-8, "Negative count"):
        wallet("listtransactions", "*", -1)
    with refused(-5, "Block not found"):
        wallet("listsinceblock", NO_SUCH_HASH)


def test_the_fee_shown_for_foreign_inputs_is_not_the_fee(ledger, wallet):
    (coin,) = wallet.given(100_000)
    (htlc,) = confirmed(ledger, 50_000)
    shown = wallet("gettransaction", wallet.send(spend(htlc, coin, to=wallet.script())).txid)
    assert (sat(shown["amount"]), sat(shown["fee"])) == (0, 49_000)


def test_a_transaction_that_is_all_change_is_listed_on_request_only(ledger, wallet):
    (coin,) = wallet.given(100_000)
    change = wallet("getaddressinfo", wallet("getrawchangeaddress", "bech32"))["scriptPubKey"]
    tx, tip = wallet.send(spend(coin, to=bytes.fromhex(change))), ledger.rpc("getbestblockhash")
    assert wallet("listsinceblock", tip)["transactions"] == []
    assert {e["txid"] for e in wallet("listsinceblock", tip, 1, True, True, True)["transactions"]} == {
        tx.txid
    }


def test_listsinceblock_tells_what_a_reorg_removed(ledger, wallet):
    (coin,) = wallet.given(100_000)
    lost = ledger.rpc("getbestblockhash")
    ledger.rpc("invalidateblock", lost)
    ledger.mine_only()
    answer = wallet("listsinceblock", lost)
    assert [(e["txid"], e["confirmations"]) for e in answer["removed"]] == [(coin.txid, 0)]
    assert answer["lastblock"] == ledger.rpc("getbestblockhash")
    assert wallet.balances() == (0, 100_000)


# Wallets that cannot be used


def test_an_encrypted_wallet_funds_but_does_not_sign(wallet):
    (coin,) = wallet.given(100_000)
    assert "unlocked_until" not in wallet("getwalletinfo")
    with refused(-15):
        wallet("walletlock")
    wallet("encryptwallet", "secret")
    assert wallet("getwalletinfo")["unlocked_until"] == 0
    assert wallet.script()
    assert wallet.fund(50_000)
    with refused(-13):
        wallet.sign(spend(coin))
    with refused(-13):
        wallet("sendtoaddress", ADDRESS, btc(50_000))
    with refused(-14):
        wallet("walletpassphrase", "wrong", 600)
    wallet("walletpassphrase", "secret", 600)
    assert wallet("getwalletinfo")["unlocked_until"] > 0
    assert wallet.sign(spend(coin)).parsed.inputs[0].witness
    wallet("walletlock")
    with refused(-13):
        wallet.sign(spend(coin))


def test_a_watch_only_wallet_has_no_addresses(ledger):
    assert ledger.rpc("getwalletinfo")["private_keys_enabled"]
    ledger.rpc("createwallet", "watching", True)
    assert not ledger.rpc("getwalletinfo", wallet="watching")["private_keys_enabled"]
    with refused(-4, "no available keys"):
        ledger.rpc("getnewaddress", wallet="watching")


def test_an_unloaded_wallet_loses_its_locks_and_catches_up_when_loaded(ledger, wallet):
    (coin,), script = wallet.given(100_000), wallet.script()
    wallet("lockunspent", False, [coin.place])
    with refused(-35):
        wallet("loadwallet", wallet.name)
    wallet("unloadwallet")
    assert wallet.name not in ledger.rpc("listwallets")
    assert wallet.name in [each["name"] for each in ledger.rpc("listwalletdir")["wallets"]]
    with refused(-18):
        wallet("getbalances")
    assert wallet("getblockcount") == ledger.height, "calls that need no wallet go on"
    confirmed(ledger, 20_000, script=script)
    pay(ledger, script, 30_000)
    wallet("loadwallet", wallet.name)
    assert wallet.unspent() == [20_000, 30_000, 100_000]
    with refused(-18):
        wallet("loadwallet", "nonsense")
    with refused(-4, "already exists"):
        ledger.create_wallet(wallet.name)
