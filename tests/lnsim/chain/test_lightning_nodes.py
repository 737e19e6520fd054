"""What LND, Core Lightning and Eclair ask of bitcoind beyond the everyday."""

import pytest
import wallycore as wally

from lnsim.chain.rpc.errors import RpcMethodError
from lnsim.chain.rpc.protocol import call
from lnsim.chain.rpc.values import show

ZMQ = ("tcp://127.0.0.1:28332", "tcp://127.0.0.1:28333")


@pytest.fixture
def rpc(bench):
    def ask(method, *params):
        return call(bench.node.session(zmq_addresses=ZMQ), method, list(params))

    return ask


def test_the_release_is_one_that_eclair_takes(rpc):
    assert rpc("getnetworkinfo")["version"] >= 310_000


def test_lnd_finds_taproot_among_the_rules(rpc, bench):
    info = rpc("getdeploymentinfo")
    assert (info["hash"], info["height"]) == (show(bench.chain.tip.hash), 110)
    assert "TAPROOT" in info["script_flags"]
    assert info["deployments"]["segwit"] == {"type": "buried", "active": True, "height": 0}


def test_blocks_and_transactions_are_published_on_two_addresses(rpc):
    told = rpc("getzmqnotifications")
    for topic in ("pubrawblock", "pubrawtx", "pubhashblock"):
        assert [entry["address"] for entry in told if entry["type"] == topic] == list(ZMQ)


def test_a_psbt_learns_what_it_spends(rpc):
    coin = rpc("listunspent")[0]
    inputs = [{"txid": coin["txid"], "vout": coin["vout"]}]
    raw = bytes.fromhex(rpc("createrawtransaction", inputs, {rpc("getnewaddress"): "49.9"}))
    bare = wally.psbt_to_base64(wally.psbt_from_tx(wally.tx_from_bytes(raw, 0), 0, 0), 0)
    updated = rpc("utxoupdatepsbt", bare)
    assert len(updated) > len(bare)
    assert rpc("walletprocesspsbt", updated)["complete"]


def test_a_replaced_transaction_can_be_abandoned_until_its_coin_is_gone(rpc, bench):
    coin = bench.coins()[0]
    first, second = bench.simple(1000, coin), bench.simple(5000, coin)
    bench.chain.submit(first.raw)
    refused(rpc, first, "it is in the mempool")
    bench.chain.submit(second.raw)
    rpc("abandontransaction", show(first.txid))
    assert rpc("gettransaction", show(first.txid))["details"][0]["abandoned"]
    bench.mine()
    refused(rpc, first, "a block holds another spend")
    refused(rpc, second, "it is in a block")


def refused(rpc, tx, why: str) -> None:
    with pytest.raises(RpcMethodError, match="not eligible for abandonment") as caught:
        rpc("abandontransaction", show(tx.txid))
    assert caught.value.code == -5, why


def test_only_the_wallets_own_transactions_can_be_abandoned(rpc):
    with pytest.raises(RpcMethodError, match="Invalid or non-wallet transaction id"):
        rpc("abandontransaction", "11" * 32)
