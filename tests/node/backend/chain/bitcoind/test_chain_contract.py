"""The chain contract: blocks, reorgs, restarts and the protocol, alike on the embedded chain and on Bitcoin Core.

With the other `test_chain_contract_*.py` it covers every RPC that the node calls. Where a test fails on one chain
only, Core is right.
"""

import ast
import json
from pathlib import Path

import contract_kit
import pytest
from contract_kit import ELSEWHERE, NO_SUCH_HASH, Wallet, confirmed, mempool, pay, refused, send, spend
from ledgers import sat

import node
from lnsim.chain.keys import WalletKeys, address_of
from lnsim.chain.rpc.protocol import METHODS
from node.bitcoin import block_filter
from node.bitcoin.block import parse_block
from node.bitcoin.transaction import TxOut
from node.crypto.hashes import hash256


@pytest.fixture
def ledger(shared_ledger):
    return shared_ledger


def first_arguments(tree, *callees):
    """The strings that these functions or methods are called with first."""
    for call in ast.walk(tree):
        if isinstance(call, ast.Call) and call.args and ast.unparse(call.func).endswith(callees):
            yield from strings(call.args[0]) if isinstance(call.args[0], ast.Constant) else ()


def strings(tree):
    return {n.value for n in ast.walk(tree) if isinstance(n, ast.Constant) and isinstance(n.value, str)}


def rpcs_called(source):
    """Whatever is passed to the client as a method, and any other string that names one."""
    tree = ast.parse(source)
    found = set(first_arguments(tree, "rpc.call", "._look"))
    for pair in ast.walk(tree):
        if isinstance(pair, ast.Tuple) and [type(each) for each in pair.elts] == [ast.Constant, ast.List]:
            found |= strings(pair.elts[0])
    return found | (strings(tree) & METHODS.keys())


def test_the_contract_covers_every_rpc_that_the_node_calls():
    sources = [path.read_text() for path in Path(node.__file__).parent.rglob("*.py")]
    called = set().union(
        *(rpcs_called(text) for text in sources if "BitcoindRpc" in text or "rpc.call(" in text)
    )
    covered = set()
    for path in (Path(contract_kit.__file__), *Path(__file__).parent.glob("*contract*.py")):
        covered |= set(first_arguments(ast.parse(path.read_text()), "ledger.rpc", "wallet", "self"))
    assert {"getblockhash", "getblock", "loadwallet", "submitpackage"} <= called
    assert called - covered == set(), "add each to the contract, with its errors"
    assert rpcs_called('await self.rpc.call("one"); self.rpc.batch([("two", [n]) for n in ns])') == {
        "one",
        "two",
    }


def test_the_calls_about_the_chain_tip_agree(ledger):
    info, tip = ledger.rpc("getblockchaininfo"), ledger.rpc("getbestblockhash")
    assert (info["chain"], info["pruned"], info["initialblockdownload"]) == ("regtest", False, False)
    assert info["blocks"] == info["headers"] == ledger.rpc("getblockcount")
    assert info["bestblockhash"] == tip == ledger.rpc("getblockhash", info["blocks"])
    assert info["time"] == ledger.rpc("getblockheader", tip)["time"] >= info["mediantime"]
    assert "pruneheight" not in info
    network = ledger.rpc("getnetworkinfo")
    assert network["localrelay"]
    assert network["version"] >= 280_000
    assert ledger.rpc("getzmqnotifications") == []
    assert ledger.rpc("uptime") >= 0


def test_blocks_and_headers(ledger):
    (coin,) = confirmed(ledger, 50_000)
    tip, before = ledger.rpc("getbestblockhash"), ledger.rpc("getblockhash", ledger.height - 1)
    raw = ledger.rpc("getblock", tip, 0)
    txids = [tx.txid[::-1].hex() for tx in parse_block(bytes.fromhex(raw)).transactions]
    assert ledger.rpc("getblock", tip, 1)["tx"] == txids == [txids[0], coin.txid]
    assert ledger.rpc("getblockheader", tip, False) == raw[:160]
    header = ledger.rpc("getblockheader", tip, True)
    assert (header["height"], header["confirmations"], header["previousblockhash"]) == (
        ledger.height,
        1,
        before,
    )
    assert "previousblockhash" not in ledger.rpc("getblockheader", ledger.rpc("getblockhash", 0))
    for height in (-1, ledger.height + 1):
        with refused(-8, "out of range"):
            ledger.rpc("getblockhash", height)
    for method in ("getblock", "getblockheader"):
        with refused(-5, "Block not found"):
            ledger.rpc(method, NO_SUCH_HASH)
        with refused(-8, "length 64"):
            ledger.rpc(method, "11")


def test_gettxout_with_and_without_the_mempool(ledger):
    def depths(coin):
        found = [ledger.rpc("gettxout", coin.txid, coin.vout, with_mempool) for with_mempool in (True, False)]
        return [each and each["confirmations"] for each in found]

    (coin,) = confirmed(ledger, 50_000)
    shown = ledger.rpc("gettxout", coin.txid, coin.vout)
    assert (sat(shown["value"]), shown["scriptPubKey"]["hex"]) == (coin.sat, coin.script.hex())
    assert shown["bestblock"] == ledger.rpc("getbestblockhash")
    tx = send(ledger, spend(coin))
    assert (depths(coin), depths(tx[0])) == ([None, 1], [0, None])
    ledger.mine(2)
    assert (depths(coin), depths(tx[0])) == ([None, None], [2, 2])
    assert ledger.rpc("gettxout", tx.txid, 7) is None


def test_a_mined_transaction_is_found_only_with_its_block(ledger):
    tx = send(ledger, spend(*confirmed(ledger, 50_000)))
    before = ledger.rpc("getbestblockhash")
    assert ledger.rpc("getrawtransaction", tx.txid, 0) == tx.hex
    ledger.mine()
    assert ledger.rpc("getrawtransaction", tx.txid, 0, ledger.rpc("getbestblockhash")) == tx.hex
    assert ledger.rpc("getindexinfo") == {}
    for block in ([], [before], [NO_SUCH_HASH]):
        with refused(-5):
            ledger.rpc("getrawtransaction", tx.txid, 0, *block)


def test_fee_estimates_have_bounded_targets(ledger):
    """Core has no estimate on a new regtest chain; the embedded chain always has one."""
    assert {"feerate", "errors"} & ledger.rpc("estimatesmartfee", 1_008).keys()
    for target in (0, 1_009):
        with refused(-8, "Invalid conf_target"):
            ledger.rpc("estimatesmartfee", target)


def test_a_reorg_returns_transactions_to_the_mempool_while_they_are_valid(ledger):
    plain, free, contested = confirmed(ledger, 50_000, 50_000, 50_000)
    kept, unpaid, lost = spend(plain), spend(free, fee=0), spend(contested)
    ledger.mine_only(kept.raw, unpaid.raw, lost.raw)
    stale = ledger.rpc("getbestblockhash")
    delayed = send(ledger, spend(kept[0], sequence=1))
    child = send(ledger, spend(lost[0]))
    ledger.rpc("invalidateblock", stale)
    assert mempool(ledger) == {kept.txid, unpaid.txid, lost.txid, child.txid}
    with refused(-26, "non-BIP68-final"):
        send(ledger, delayed)
    ledger.mine_only(unpaid.raw, spend(contested, to=ELSEWHERE).raw)
    assert mempool(ledger) == {kept.txid}
    header = ledger.rpc("getblockheader", stale)
    assert (header["confirmations"], header["height"]) == (-1, ledger.height)
    assert ledger.rpc("getrawtransaction", lost.txid, 0, stale) == lost.hex
    assert ledger.rpc("getblock", stale, 1)["tx"][1:] == [kept.txid, unpaid.txid, lost.txid]


def test_a_restart_keeps_the_mempool_and_loses_locks_passphrases_and_wallets(ledger):
    wallet, not_listed = Wallet(ledger, load_on_startup=True), Wallet(ledger)
    for_now, for_good = wallet.given(10_000, 20_000)
    wallet("lockunspent", False, [for_now.place])
    wallet("lockunspent", False, [for_good.place], True)
    wallet("encryptwallet", "secret")
    wallet("walletpassphrase", "secret", 600)
    tx = send(ledger, spend(*confirmed(ledger, 50_000)))
    ledger.restart()
    assert mempool(ledger) == {tx.txid}
    assert wallet.locked() == {for_good.outpoint}
    assert wallet("getwalletinfo")["unlocked_until"] == 0
    with refused(-18):
        not_listed("getbalances")


def test_after_a_lost_mempool_wallets_resubmit_what_was_not_abandoned(ledger):
    wallet = Wallet(ledger, load_on_startup=True)
    coins = wallet.given(10_000, 20_000, 30_000)
    parent = send(ledger, spend(*confirmed(ledger, 50_000)))
    own, abandoned = wallet.send(spend(coins[0])), wallet.send(spend(coins[1]))
    wallet.send(spend(parent[0], coins[2]))
    ledger.evict(abandoned.txid)
    wallet("abandontransaction", abandoned.txid)
    ledger.restart("-persistmempool=0")
    assert mempool(ledger) == {own.txid}
    assert wallet.unspent() == [20_000], "the child of the lost parent keeps its coin"


def test_json_rpc_statuses_errors_and_batches(ledger):
    def posted(request, wallet=None):
        status, body = ledger.exchange(wallet, json.dumps(request).encode())
        return status, json.loads(body)

    def failure(method, *params, wallet=None):
        status, reply = posted({"id": 7, "method": method, "params": params}, wallet)
        assert (reply["id"], reply["result"]) == (7, None)
        return status, reply["error"]["code"]

    assert failure("nonsense") == (404, -32601)
    assert failure("getblockhash") == (500, -1)
    assert failure("getblockhash", "text") == (500, -3)
    assert failure("getbalances") == (500, -19), "several wallets are loaded"
    assert failure("getbalances", wallet="nonsense") == (500, -18)
    status, replies = posted([{"id": h, "method": "getblockhash", "params": [h]} for h in (-1, 0)])
    assert (status, [(r["id"], r["error"] is None) for r in replies]) == (200, [(-1, False), (0, True)])


def test_scantxoutset_finds_confirmed_outputs_by_descriptor(ledger):
    keys = WalletKeys(b"scanned")
    paid = {
        kind: [keys.new_script(change=False, kind=kind) for _ in range(4)][-1]
        for kind in ("bech32", "bech32m")
    }
    (segwit,) = confirmed(ledger, 30_000, script=paid["bech32"])
    confirmed(ledger, 40_000, script=paid["bech32m"])
    pay(ledger, paid["bech32"], 5_000)
    origin = keys.fingerprint.hex()
    wpkh = f"wpkh([{origin}/84h/1h/0h]{keys.xpub('bech32')}/0/*)"
    tr = f"tr([{origin}/86h/1h/0h]{keys.xpub('bech32m')}/<0;1>/*)"

    def total(*objects):
        return sat(ledger.rpc("scantxoutset", "start", objects)["total_amount"])

    assert total(wpkh, {"desc": tr, "range": 3}) == 70_000
    assert total({"desc": wpkh, "range": 2}, {"desc": tr, "range": [4, 9]}) == 0
    assert total(f"raw({paid['bech32m'].hex()})") == 40_000
    found = ledger.rpc("scantxoutset", "start", [f"addr({address_of(paid['bech32'])})"])
    assert (found["success"], found["height"]) == (True, ledger.height)
    (coin,) = found["unspents"]
    assert coin.items() >= (segwit.place | {"height": ledger.height - 1, "coinbase": False}).items()
    assert (sat(coin["amount"]), coin["scriptPubKey"]) == (30_000, segwit.script.hex())
    assert ledger.rpc("scantxoutset", "status") is None
    for wrong in ("wpkh(nonsense)", f"{wpkh}#qqqqqqqq"):
        with refused(-5):
            total(wrong)
    with refused(-8):
        total({"desc": wpkh, "range": [3, 1]})


def test_block_filters_are_optional_and_hold_paid_and_spent_scripts(ledger):
    (coin,) = confirmed(ledger, 50_000)
    send(ledger, spend(coin, to=ELSEWHERE, first=[TxOut(0, b"\x6a\x01a")]))
    ledger.mine()
    tip, before = (ledger.rpc("getblockhash", ledger.height - n) for n in (0, 1))
    with refused(-1, "not enabled"):
        ledger.rpc("getblockfilter", tip)
    ledger.restart("-blockfilterindex")
    while not ledger.rpc("getindexinfo")["basic block filter index"]["synced"]:
        pass
    block = parse_block(bytes.fromhex(ledger.rpc("getblock", tip, 0)))
    found = ledger.rpc("getblockfilter", tip)
    scripts = {coin.script, ELSEWHERE, block.transactions[0].outputs[0].script}
    assert found["filter"] == block_filter.build(block.hash, scripts).hex()
    previous = bytes.fromhex(ledger.rpc("getblockfilter", before)["header"])[::-1]
    assert found["header"] == hash256(hash256(bytes.fromhex(found["filter"])) + previous)[::-1].hex()
    with refused(-5):
        ledger.rpc("getblockfilter", NO_SUCH_HASH)
    ledger.restart()


def test_disablewallet_leaves_the_chain_and_broadcasts(ledger):
    (coin,) = confirmed(ledger, 50_000)
    ledger.restart("-disablewallet")
    for method in ("getnewaddress", "listwallets", "getbalances", "listunspent"):
        with refused(-32601):
            ledger.rpc(method)
    assert ledger.rpc("validateaddress", address_of(ELSEWHERE))["isvalid"]
    assert send(ledger, spend(coin)).txid in mempool(ledger)
    ledger.restart()
