"""The node's disk and its bitcoind are destroyed; words and backup bring back on-chain and channel funds."""

import contextlib
import json
import shutil
import subprocess

import pytest
import yaml
from installed_host import BIN, Place, lnnode, running, start
from ledgers import CoreLedger, sat
from ports import HOST, free_port
from waiting import block_until

from lnsim.peers.foreign.driver import find
from node.runtime.http.api_client import api_in, call

pytestmark = pytest.mark.e2e

DEPOSITS_SAT, FUNDING_SAT, PAID_SAT = (3_000_000, 400_000), 1_000_000, 50_000
MAX_FEES_SAT = 10_000  # of the commitment, its anchors and the sweep
PATIENCE_S = 120.0


def until(condition, what):
    return block_until(condition, PATIENCE_S, what, poll_s=0.2)


@pytest.fixture
def miner(tmp_path):
    if (program := find("bitcoind")) is None:
        pytest.skip("needs Bitcoin Core: put bitcoind in PATH, or set BITCOIND")
    port = free_port()
    made = CoreLedger(
        program, tmp_path / "miner", "-listen=1", f"-bind={HOST}:{port}", f"-whitelist=noban@{HOST}"
    )
    made.p2p = f"{HOST}:{port}"
    yield made
    made.end()


@contextlib.contextmanager
def walletless_bitcoind(miner, directory, *options):
    """Synced from the miner; nothing of it is left afterwards."""
    directory.mkdir()
    settings = ("disablewallet=1", f"connect={miner.p2p}", f"rpcport={free_port()}", *options)
    (directory / "bitcoin.conf").write_text("\n".join(("regtest=1", "[regtest]", "listen=0", *settings, "")))
    log, synced = directory / "regtest" / "debug.log", f"height={miner.height} "
    with subprocess.Popen([find("bitcoind"), f"-datadir={directory}", "-printtoconsole=0"]) as process:
        try:
            until(lambda: log.exists() and synced in log.read_text(), "bitcoind has synced")
            yield directory
        finally:
            process.kill()
    shutil.rmtree(directory)


@pytest.fixture
def peer(miner, tmp_path_factory):
    config = tmp_path_factory.mktemp("p") / "peer.yaml"
    bitcoind = {"url": f"http://{HOST}:{miner._port}", "user": "u", "password": "p", "poll_interval_s": 0.2}
    backend = {"data_dir": str(config.parent), "bitcoind": bitcoind, "channels": {"to_self_delay": 200}}
    config.write_text(yaml.safe_dump({"listen": f"{HOST}:{free_port()}", "backend": backend}))
    with running(BIN / "lnnode", "standalone", config, ready='"ready"') as facts:
        yield f"{facts['node_id']}@{facts['listen']}", api_in(config)


def utxos(place):
    return {(each["txid"], each["output"], each["sat"]) for each in call(api_in(place.config), "coins")}


def utxos_in_core(miner, name, requests, *, watch_only):
    miner.rpc("createwallet", name, watch_only, True)
    assert all(each["success"] for each in miner.rpc("importdescriptors", json.loads(requests), wallet=name))
    return {
        (each["txid"], each["vout"], sat(each["amount"])) for each in miner.rpc("listunspent", 0, wallet=name)
    }


def live(miner, place, peer) -> int:
    """Deposits, a channel and a payment. Returns the wallet's balance."""
    (address, theirs), ours, flags = peer, api_in(place.config), ("--config", place.config)
    for amount_sat, kind in zip(DEPOSITS_SAT, ((), ("--taproot",)), strict=True):
        miner.rpc("sendtoaddress", lnnode("address", *kind, *flags).strip(), amount_sat / 1e8)
    miner.mine()
    until(lambda: call(ours, "wallet")["confirmed_sat"] == sum(DEPOSITS_SAT), "the deposits are there")
    lnnode("open", address, FUNDING_SAT, "--yes", *flags)
    until(lambda: miner.rpc("getrawmempool"), "the funding has reached the miner")
    miner.mine(6)
    until(
        lambda: all(call(each, "channels")[0]["usable"] for each in (ours, theirs)), "the channel is usable"
    )
    lnnode("pay", call(theirs, "invoice", amount_msat=PAID_SAT * 1_000)["bolt11"], "--yes", *flags)
    return call(ours, "wallet")["confirmed_sat"]


@pytest.mark.parametrize("source", ["backup", "peer storage"])
def test_all_funds_come_back_and_bitcoin_core_sees_the_same_coins(
    miner, peer, source, tmp_path, tmp_path_factory
):
    words, backup = tmp_path / "words", tmp_path / "channels.backup"
    with walletless_bitcoind(miner, tmp_path / "first") as bitcoin_dir:
        old = Place(tmp_path_factory.mktemp("h") / "n", bitcoin_dir)
        printed = old.init()
        lnnode("words", old.config, "--out", words)
        with start(printed, "backend") as facts, start(printed, "frontend"):
            wallet_sat, before = live(miner, old, peer), utxos(old)
            shutil.copy(old.directory / "channels.backup", backup)
            if source == "peer storage":
                until(
                    lambda: call(api_in(old.config), "getinfo")["channel_backup"]["peers"],
                    "the peer has a copy",
                )
    shutil.rmtree(old.directory)
    miner.mine(10)

    filters = ("blockfilterindex=1",) if source == "backup" else ()
    with walletless_bitcoind(miner, tmp_path / "second", *filters) as bitcoin_dir:
        new = Place(tmp_path_factory.mktemp("h") / "n", bitcoin_dir)
        given = ("--backup", backup) if source == "backup" else ("--peer", peer[0])
        printed = lnnode("recover", "--words-file", words, *given, *new.init_flags)
        print(printed)
        assert facts["node_id"] in printed
        assert (
            f"1 channels lost, 0 of them done; the wallet is built in, and has {wallet_sat:,} sat" in printed
        )
        with start(printed, "backend"), start(printed, "frontend"):
            assert utxos(new) == before

            def is_done() -> bool:
                if miner.rpc("getrawmempool"):
                    miner.mine()
                return "1 channels lost, 1 of them done" in lnnode("recover", "--dir", new.directory)

            until(is_done, "the channel is recovered")
            back_sat = call(api_in(new.config), "wallet")["confirmed_sat"] - wallet_sat
            assert 0 < FUNDING_SAT - PAID_SAT - back_sat < MAX_FEES_SAT
            after, public = utxos(new), lnnode("descriptors", "--core", "--config", new.config)

    keys = tmp_path / "keys.json"
    lnnode("export-keys", keys, "--words-file", words, "--network", "regtest")
    assert utxos_in_core(miner, "watching", public, watch_only=True) == after
    assert utxos_in_core(miner, "spending", keys.read_text(), watch_only=False) == after
    assert miner.rpc("sendall", [miner.rpc("getnewaddress")], wallet="spending")["complete"]
