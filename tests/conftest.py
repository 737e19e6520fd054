"""For all tests."""

import gc
import signal
from pathlib import Path

import pytest
from hypothesis import is_hypothesis_test, settings

gc.disable()  # until the tests are collected, which makes little garbage

pytest.register_assert_rewrite(*(path.stem for path in Path(__file__).with_name("support").glob("*.py")))

# What runs in the background (nohup, some CI runners) ignores SIGINT, and so does all that it starts: Ctrl-C tests need it.
signal.signal(signal.SIGINT, signal.default_int_handler)

# How long one example takes says more about the machine than about the code; pytest's own timeout ends what hangs.
settings.register_profile("lnsim", settings(), deadline=None)
settings.load_profile("lnsim")

# What takes a minute or more goes first: workers take whole files, and the last ones to be taken should be short.
LONG = (
    "tests/tor/test_onion_service.py",
    "tests/lnsim/commands/test_demo.py",
    "tests/interop/test_mixed_network.py",
    "tests/lnsim/commands/explore/test_injected_bug.py",
    "tests/lnsim/commands/test_bench.py",
    "tests/interop/test_cluster_peers.py",
    "tests/e2e/test_init_and_join.py",
    "tests/docs/test_guides.py",
    "tests/scenarios/test_library.py",
    "tests/tor/test_same_key.py",
    "tests/tor/test_onion_scenario.py",
    "tests/e2e/test_standby.py",
    "tests/tor/test_onionbalance.py",
    "tests/tor/test_dial_out.py",
)


def pytest_addoption(parser):
    parser.addoption(
        "--quick", action="store_true", help="only the tests of `make check`; see support/quick.py"
    )


def pytest_ignore_collect(collection_path, config):
    from quick import is_quick

    if config.getoption("quick") and collection_path.match("test_*.py") and not is_quick(collection_path):
        return True
    return None


def pytest_collection_modifyitems(config, items):
    if config.getoption("quick"):
        slow = [item for item in items if "postgres" in item.fixturenames or is_hypothesis_test(item.obj)]
        config.hook.pytest_deselected(items=slow)
        items[:] = [item for item in items if item not in slow]
    places = {name: place for place, name in enumerate(LONG)}
    items.sort(key=lambda item: places.get(item.nodeid.partition("::")[0], len(LONG)))


def pytest_collection_finish():
    """A full garbage collection over all modules and tests would stall a test with timers for half a second."""
    gc.collect()
    gc.freeze()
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
