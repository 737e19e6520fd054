"""For all tests."""

import gc
import os
import signal
import sys
from pathlib import Path

import pytest
import ram_disk
import suites
from hypothesis import HealthCheck, is_hypothesis_test, settings

from node.runtime.gc_freeze import freeze_gc

gc.disable()  # until the tests are collected, which makes little garbage

pytest.register_assert_rewrite(
    *(path.stem for path in Path(__file__).with_name("support").glob("*.py") if path.stem not in sys.modules)
)

# What runs in the background (nohup, some CI runners) ignores SIGINT, and so does all that it starts: Ctrl-C tests need it.
signal.signal(signal.SIGINT, signal.default_int_handler)
# Likewise SIGHUP, for the test of a closed terminal. Children do not inherit a handler, and this run still survives it.
if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
    signal.signal(signal.SIGHUP, lambda *_: None)

# How long one example takes says more about the machine than about the code; pytest's own timeout ends what hangs.
# Every run draws the same examples, but for the long searches, which set HYPOTHESIS_PROFILE=search.
settings.register_profile(
    "lnsim", deadline=None, derandomize=True, database=None, suppress_health_check=[HealthCheck.too_slow]
)
settings.register_profile("search", settings.get_profile("lnsim"), derandomize=False, print_blob=True)
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "lnsim"))

# What takes a minute or more goes first: workers take whole files, and the last ones to be taken should be short.
LONG = (
    "tests/lnsim/commands/test_demo.py",
    "tests/interop/test_mixed_network.py",
    "tests/lnsim/commands/test_bench.py",
    "tests/interop/test_cluster_peers.py",
    "tests/e2e/test_init_and_join.py",
    "tests/docs/test_guides.py",
    "tests/scenarios/test_library.py",
    "tests/e2e/test_standby.py",
    "tests/interop/test_target_ldk.py",
    "tests/lndapi/test_lnd_rest.py",
    "tests/lnsim/devnet/test_kept_network.py",
)


def pytest_addoption(parser):
    parser.addoption(
        "--quick", action="store_true", help="only the tests of `make check`; see support/suites.py"
    )
    parser.addoption("--fast", action="store_true", help="only the tests of `make test`")
    parser.addoption("--without-fast", action="store_true", help="all but the tests of `make test`")
    parser.addoption(
        "--files-marked",
        action="append",
        choices=sorted(suites.SLOW_MARKERS),
        help="import only the test files that use this marker; may be repeated",
    )
    parser.addoption(
        "--ram-disk", action="store_true", help="keep temporary files in /dev/shm, if it has room"
    )


@pytest.hookimpl(tryfirst=True)  # before pytest chooses its temporary directory
def pytest_configure(config):
    if config.getoption("ram_disk"):
        ram_disk.use(config)


def pytest_xdist_auto_num_workers():
    """One more than there are cores, since some tests wait for a timer or a server."""
    return (os.cpu_count() or 1) + 1


def pytest_ignore_collect(collection_path, config):
    if collection_path.match("test_*.py"):
        if config.getoption("quick") and not suites.is_quick_file(collection_path):
            return True
        if config.getoption("fast") and not suites.is_fast_file(collection_path):
            return True
        markers = config.getoption("files_marked")
        if markers and suites.markers_in(collection_path).isdisjoint(markers):
            return True
    return None


@pytest.hookimpl(tryfirst=True)  # so that `-m property` sees the marker
def pytest_collection_modifyitems(config, items):
    for item in items:
        suites.check_markers(item)
        if is_hypothesis_test(item.obj):
            item.add_marker("property")
    for option, keeps in (
        ("quick", suites.is_quick),
        ("fast", suites.is_fast),
        ("without_fast", lambda item: not suites.is_fast(item)),
    ):
        if config.getoption(option):
            config.hook.pytest_deselected(items=[item for item in items if not keeps(item)])
            items[:] = filter(keeps, items)
    places = {name: place for place, name in enumerate(LONG)}
    items.sort(key=lambda item: places.get(item.nodeid.partition("::")[0], len(LONG)))


def pytest_collection_finish():
    """A full garbage collection over all modules and tests would stall a test with timers for half a second."""
    freeze_gc()
    gc.enable()


@pytest.fixture(scope="session", autouse=True)
def _strict_api_results():
    from strict_results import checking

    from node.backend.api.commands import Commands

    call = Commands.call
    Commands.call = checking(call)
    yield
    Commands.call = call


@pytest.fixture(autouse=True)
def _memoized_exploration(request):
    """These tests replay one story with a kill at each point, and so repeat the same cryptography."""
    if request.node.get_closest_marker("exploration") is None:
        yield
        return
    from lnsim.stages.world.memo import memoizing

    with memoizing():
        yield


@pytest.fixture(scope="session")
def postgres():
    """One server for all tests of a run (of a worker, with xdist); each test makes databases of its own."""
    from postgres_server import Server

    server = Server()
    yield server
    server.end()
