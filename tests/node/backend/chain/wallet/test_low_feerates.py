"""Feerates below 1 sat/vB, which recent releases of Bitcoin Core relay."""

import pytest
import wallets
from chain_rig import Rig
from ledgers import CoreLedger, EmbeddedLedger

from lnsim.chain import accept
from lnsim.chain.rpc import mempool
from lnsim.peers.foreign.driver import find
from node.errors import Refused
from node.operations.daily import per_kw


@pytest.fixture(params=["embedded builtin", "core builtin", "core bitcoind"])
async def rig(request, tmp_path, monkeypatch):
    """On a chain that relays 0.1 sat/vB."""
    chain, wallet = request.param.split()
    if chain == "embedded":
        for module in (accept, mempool):
            monkeypatch.setattr(module, "MIN_RELAY_SAT_PER_KVB", 100)
        ledger = EmbeddedLedger()
    elif program := find("bitcoind"):
        ledger = CoreLedger(
            program, tmp_path / "core", "-minrelaytxfee=0.000001", "-incrementalrelayfee=0.000001"
        )
    else:
        pytest.skip("needs Bitcoin Core: put bitcoind in PATH, or set BITCOIND")
    made = await Rig.start(ledger, tmp_path / "node", **wallets.setting(wallet))
    if wallet == "builtin":
        ledger.builtin = wallets.Watcher(made.bench)
    yield made
    await made.bench.drop()
    ledger.end()


async def test_a_withdrawal_and_a_funding_pay_as_little_as_bitcoind_relays(rig):
    def sat_per_vbyte(txid):
        entry = rig.ledger.rpc("getmempoolentry", txid)
        return float(entry["fees"]["base"]) * 1e8 / entry["vsize"]

    rig.ledger.give(2_000_000, 3_000_000)
    await rig.blocks()
    address = rig.ledger.rpc("getnewaddress")
    assert (await rig.ask("feerate", blocks=6))["least_per_kw"] == 28
    with pytest.raises(Refused, match="25 to"):
        await rig.ask("withdraw", address=address, amount_sat=100_000, feerate_per_kw=per_kw(0.09))
    opened = await rig.ask(
        "open", node_id=rig.bob.node_id.hex(), funding_sat=1_000_000, feerate_per_kw=per_kw(0.5)
    )
    await rig.bench.until(lambda: opened["funding_txid"] in rig.ledger.rpc("getrawmempool"))
    assert 0.49 <= sat_per_vbyte(opened["funding_txid"]) < 0.6
    sent = await rig.ask("withdraw", address=address, amount_sat=100_000, feerate_per_kw=per_kw(0.1))
    assert 0.1 <= sat_per_vbyte(sent["txid"]) < 0.13
    with pytest.raises(Refused, match="253 to"):
        await rig.ask("close", channel_id=opened["channel_id"], feerate_per_kw=per_kw(0.5))
