"""One embedded chain serves all tests of a module: mining it takes longer than most of them."""

import asyncio
import gc
import warnings

import pytest
import wallets
from backend_bench import Bench
from chain_rig import Rig
from core_node import CoreNode
from databases import PostgresPlace, SqlitePlace
from ledgers import CoreLedger, EmbeddedLedger
from suites import imported_by

from lnsim.chain.embedded import EmbeddedBitcoind
from lnsim.peers.foreign.driver import find
from lnsim.stages.world.loop import VirtualLoop

BENCH_FIXTURES = frozenset(("bench", "rig", "start_bench"))
REAL_TIME_MODULES = frozenset(
    (
        "aiohttp",
        "joined_cluster",
        "lease_steps",
        "node.runtime.http.server",
        "node.runtime.runtime",
        "postgres_rig",
    )
)


def pytest_asyncio_loop_factories(item):
    """Tests with a `Bench` or `crash_world` run on virtual time, unless they need sockets, threads or the real clock."""
    modules = imported_by(item.path)
    has_bench = "backend_bench" in modules or not BENCH_FIXTURES.isdisjoint(item.fixturenames)
    is_simulated = "crash_world" in modules or (has_bench and REAL_TIME_MODULES.isdisjoint(modules))
    if is_simulated and not item.get_closest_marker("real_time"):
        return {"virtual": VirtualLoop}
    return {"real": asyncio.new_event_loop}


def pytest_generate_tests(metafunc):
    if "wallet_kind" in metafunc.fixturenames and (
        marker := metafunc.definition.get_closest_marker("wallets")
    ):
        metafunc.parametrize("wallet_kind", wallets.kinds_of(*marker.args, **marker.kwargs))


@pytest.fixture
def wallet_kind():
    """Of tests without a `wallets` marker."""
    return "bitcoind"


@pytest.fixture
async def start_bench(tmp_path, wallet_kind, request):
    """Starts a `Bench` whose wallet has coins; its balance is checked against the chain in the end."""
    started = []

    async def start(chain, store=None, **changes):
        bench = Bench(tmp_path / "node", chain, **wallets.setting(wallet_kind), **changes)
        bench.runtime.random.seed(request.node.nodeid)  # tests share the chain, and must not share keys
        started.append(await bench.start(store))
        if wallet_kind == "builtin":
            await wallets.endow(bench)
        return bench

    yield start
    for bench in started:
        if wallet_kind == "builtin":  # else the wallet is the miner's
            await wallets.audit(bench)
        await bench.drop()
        assert not bench.runtime.failures, "no task of the backend died"


def started_core(directory):
    """No package registry has bitcoind, so its absence is a skip in CI too."""
    if (program := find("bitcoind")) is None:
        pytest.skip("needs Bitcoin Core: put bitcoind in PATH, or set BITCOIND")
    return CoreLedger(program, directory / "core")


@pytest.fixture(scope="module")
def chain(request, tmp_path_factory):
    """The embedded one; Bitcoin Core too for tests marked with `core_node.ON_BOTH_CHAINS`."""
    if getattr(request, "param", "embedded") == "core":
        node = CoreNode(started_core(tmp_path_factory.mktemp("chain")))
    else:
        node = EmbeddedBitcoind(lambda: 1_760_000_000.0, blocks=130)
        node.txindex = False
    yield node
    node.close()


@pytest.fixture(params=["sqlite", "postgres"])
def place(request, tmp_path):
    """Whatever holds of a store holds of both."""
    if request.param == "sqlite":
        return SqlitePlace(tmp_path)
    return PostgresPlace(request.getfixturevalue("postgres").database())


@pytest.fixture
def embedded_ledger():
    made = EmbeddedLedger()
    yield made
    made.end()


@pytest.fixture
def core_ledger(tmp_path):
    made = started_core(tmp_path)
    yield made
    made.end()


@pytest.fixture(params=["embedded", "core"])
def ledger(request):
    return request.getfixturevalue(f"{request.param}_ledger")


@pytest.fixture(scope="module", params=["embedded", "core"])
def module_ledger(request, tmp_path_factory):
    made = (
        EmbeddedLedger() if request.param == "embedded" else started_core(tmp_path_factory.mktemp("ledger"))
    )
    yield made
    made.end()


@pytest.fixture
def shared_ledger(module_ledger):
    """One ledger of each kind for all tests of a module; each finds the mempool empty."""
    if waiting := module_ledger.rpc("getrawmempool", True):
        parents_first = sorted(waiting, key=lambda txid: waiting[txid]["ancestorcount"])
        module_ledger.rpc("generateblock", module_ledger.rpc("getnewaddress"), parents_first)
    module_ledger.moved()
    return module_ledger


@pytest.fixture
async def rig(ledger, tmp_path, wallet_kind, request):
    """On both chains. For one of them: `@pytest.mark.parametrize("ledger", ["core"], indirect=True)`."""
    made = await Rig.start(ledger, tmp_path / "node", **wallets.setting(wallet_kind))
    if wallet_kind == "builtin":
        ledger.builtin = wallets.Watcher(made.bench)
    yield made
    if request.node.get_closest_marker("wallets"):
        ledger.failing.clear()
        await wallets.audit(made.bench)
    await made.bench.drop()
    assert not made.bench.runtime.failures


@pytest.fixture
def tls_leftovers():
    """A TLS connection that waits for its peer's close_notify may outlive a test's loop. A process just exits."""
    yield
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", ResourceWarning)
        gc.collect()
