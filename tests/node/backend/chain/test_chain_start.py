"""A backend that starts before its bitcoind, or at the wrong one."""

import asyncio

import pytest
from backend_bench import Bench, ask
from core_double import LOADING, NO_KEYS, NO_WALLET, WHICH_WALLET, CoreDouble

from lnsim.process.waiting import wait_until
from node.backend.chain import chain_start
from node.backend.chain.bitcoind.chain_client import ChainUnavailable
from node.backend.chain.chain_start import BitcoindStartupCheck
from node.backend.health import readiness_problems
from node.backend.store.identity import CHAIN_HASHES
from node.config.features import FeaturesConfig
from node.config.model import BackendConfig, BitcoindConfig
from node.errors import Misconfigured, Refused
from node.standalone import chain_client
from node.wire import bolt1

ZERO_FEE = FeaturesConfig(zero_fee_commitments=True)
PATIENCE_S = 10.0  # only a failing test waits for so long


@pytest.fixture
def core(chain, monkeypatch):
    monkeypatch.setattr(chain_start, "RETRY_S", 0.001)
    return CoreDouble(chain)


def away(core):
    core.is_there = False


def loading(core):
    core.error = LOADING


def there(core):
    core.is_there, core.error = True, None


@pytest.mark.parametrize(
    ("trouble", "words"),
    [
        (away, "nothing answers at http://127.0.0.1:38332; start bitcoind, or correct bitcoind.url"),
        (loading, "bitcoind is starting: Verifying blocks"),
    ],
)
async def test_startup_waits_for_bitcoind_and_reports_why(core, tmp_path, capsys, trouble, words):
    trouble(core)
    bench = Bench(tmp_path / "node", core)
    starting = asyncio.ensure_future(bench.start())
    await bench.until(lambda: hasattr(bench, "backend") and bench.backend.waits_for)
    (said,) = readiness_problems(bench.backend)
    assert said.startswith("waiting for bitcoind at http://127.0.0.1:18443")
    assert words in said
    assert words in capsys.readouterr().out
    there(core)
    await asyncio.wait_for(starting, PATIENCE_S)
    assert readiness_problems(bench.backend) == []
    assert "bitcoind_is_there" in capsys.readouterr().out
    await bench.drop()


async def test_a_cookie_that_is_not_there_yet_is_waited_for(tmp_path):
    config = BitcoindConfig(cookie_file=str(tmp_path / ".cookie"))
    client, http = chain_client(config)
    with pytest.raises(ChainUnavailable, match=r"bitcoind\.cookie_file: .*is not there; start bitcoind"):
        await client.state()
    (tmp_path / ".cookie").mkdir()
    with pytest.raises(Misconfigured, match=r"bitcoind\.cookie_file"):
        await client.state()
    await http.close()


class Start(BitcoindStartupCheck):
    """Keeps what it says."""

    def __init__(self, client, config):
        self.said = []
        super().__init__(client, config, self.said.append)

    async def has_said(self) -> bool:
        return bool(self.said)


def on(core, network="signet", max_block_gap_s=None, zmq="", **changes) -> BitcoindStartupCheck:
    bitcoind = BitcoindConfig(wallet="hot", max_block_gap_s=max_block_gap_s, zmq=zmq)
    config = BackendConfig(network=network, bitcoind=bitcoind, **changes)
    core.changes["getblockhash"] = lambda _: CHAIN_HASHES[network][::-1].hex()
    return Start(core.client(), config)


@pytest.mark.parametrize(
    ("facts", "words"),
    [
        (
            {"initialblockdownload": True},
            (
                "the last block that it knows, 130, is more than a day old; "
                "where that is usual, set bitcoind.max_block_gap_s"
            ),
        ),
        ({"headers": 850_000}, "block 130 of 850000"),
    ],
)
async def test_startup_waits_while_bitcoind_is_far_behind(core, facts, words):
    core.says(**facts)
    start = on(core)
    running = asyncio.ensure_future(start.run())
    await wait_until(start.has_said, PATIENCE_S, "it says what it waits for", pause_s=0.001)
    assert start.said[0] == f"waiting for bitcoind to catch up: {words}"
    core.says()
    found = await asyncio.wait_for(running, PATIENCE_S)
    assert found.state.tip.height == 130
    assert start.said[-1] == ""


async def test_where_blocks_are_rare_none_is_waited_for(core):
    core.says(initialblockdownload=True)
    await asyncio.wait_for(on(core, "regtest").run(), PATIENCE_S)
    await asyncio.wait_for(on(core, max_block_gap_s=7 * 86_400.0).run(), PATIENCE_S)


async def test_the_wrong_network_is_refused_with_both_names(core):
    start = on(core, "mainnet")
    core.changes["getblockhash"] = lambda _: CHAIN_HASHES["signet"][::-1].hex()
    with pytest.raises(Misconfigured) as refused:
        await start.run()
    assert str(refused.value) == (
        "network: is mainnet, and bitcoind at http://127.0.0.1:18443 is on signet; "
        "correct network, or bitcoind.url"
    )


async def test_a_pruned_bitcoind_is_refused_unless_lookups_are_waived(core):
    core.says(pruned=True, pruneheight=800_000)
    with pytest.raises(
        Misconfigured, match=r"bitcoind\.url: .*pruned.*800000.*prune=0.*assume_channels_valid"
    ):
        await on(core).run()
    assert await on(core, assume_channels_valid=True).run()


@pytest.mark.parametrize(
    ("error", "words"),
    [
        (NO_WALLET, r"not loaded; `bitcoin-cli createwallet hot`"),
        (WHICH_WALLET, r'loaded are "", cold, hub: name one, or make another with `bitcoin-cli createwallet'),
        (NO_KEYS, r"no available keys; it must have private keys"),
    ],
)
async def test_a_wallet_that_will_not_do_is_refused_with_the_remedy(core, error, words):
    core.errors["getnewaddress"] = error
    core.changes["listwallets"] = lambda _: ["hub", "cold", ""]
    with pytest.raises(Misconfigured, match=r'^bitcoind\.wallet: "hot": .*' + words):
        await on(core).run()


async def test_a_locked_wallet_is_told_of_and_does_for_what_exists(core, capsys):
    core.changes["getwalletinfo"] = lambda info: info | {"unlocked_until": 0}
    await asyncio.wait_for(on(core).run(), PATIENCE_S)
    assert "it is locked: no channel can be opened" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("zmq", "topics", "sees"),
    [
        ("tcp://10.0.0.24:28332", ["pubhashblock", "pubrawtx"], True),
        ("tcp://10.0.0.24:28332", ["pubhashblock"], False),
        ("tcp://10.0.0.24:28333", ["pubhashblock", "pubrawtx"], False),
        ("", ["pubhashblock", "pubrawtx"], False),
    ],
)
async def test_a_bitcoind_that_tells_nothing_of_its_mempool_is_told_of(core, capsys, zmq, topics, sees):
    """Whoever replaces a claim of ours by his own, and that at once by something else, shows a preimage for a moment."""
    core.changes["getzmqnotifications"] = lambda _: [
        {"type": topic, "address": "tcp://0.0.0.0:28332", "hwm": 1_000} for topic in topics
    ]
    found = await asyncio.wait_for(on(core, zmq=zmq).run(), PATIENCE_S)
    assert found.sees_mempool is sees
    assert ("zmqpubrawtx in bitcoin.conf" in capsys.readouterr().out) is not sees


@pytest.mark.parametrize("status", [401, 403])
async def test_wrong_credentials_are_refused(core, status):
    core.status = status
    with pytest.raises(
        Misconfigured, match=rf"HTTP {status}.*bitcoind\.user and bitcoind\.password, or .*cookie"
    ):
        await on(core).run()


def core_28(core):
    core.changes["getnetworkinfo"] = lambda info: info | {"version": 280_100}


async def test_zero_fee_commitments_with_bitcoin_core_28_are_a_startup_error(core):
    core_28(core)
    await on(core).run()
    with pytest.raises(
        Misconfigured, match=r"zero_fee_commitments: bitcoind is Bitcoin Core 28, .* Core 29 or later"
    ):
        await on(core, features=ZERO_FEE).run()


async def test_a_node_with_channels_starts_on_bitcoin_core_28_with_an_alarm_and_opens_no_more(core, tmp_path):
    bench = await Bench(tmp_path / "node", core, features=ZERO_FEE).start()
    await bench.connect(alice := bench.peer("alice"), bench.frontend())
    await bench.open_from(alice)
    core_28(core)
    await bench.drop()
    await bench.start()
    await bench.connect(alice, bench.frontend())
    await bench.settle()
    (alarm,) = (each for each in await ask(bench, "alarms") if "Core 28" in each["text"])
    assert (alarm["urgent"], "the 1 that exist cannot be force-closed" in alarm["text"]) == (True, True)
    with pytest.raises(Refused, match="channel_type: bitcoind is Bitcoin Core 28"):
        await ask(
            bench, "open", node_id=alice.node_id.hex(), funding_sat=10**6, channel_type="zero_fee_commitments"
        )
    alice.open(bench.backend.node_id)
    await bench.settle()
    assert [b"Bitcoin Core 28" in each.data for each in alice.heard if isinstance(each, bolt1.Error)] == [
        True
    ]
    del core.changes["getnetworkinfo"]
    await bench.backend.chain.look()
    assert not [each for each in await ask(bench, "alarms") if "Core 28" in each["text"]]
    await bench.drop()
