"""Which tests belong to the quick suite (`make check`) and to the fast one (`make test`).

Quick tests need no backend, chain, simulated world or other process. That is read from a test file's imports, so a
new file needs no marker. The fast suite adds the tests that are listed here.
"""

import re
from functools import cache
from pathlib import Path

import pytest

SUPPORT = Path(__file__).parent
TESTS = SUPPORT.parent
SLOW_MODULES = (
    "node.backend.backend",
    "node.standalone",
    "lnsim.chain",
    "lnsim.commands",
    "lnsim.process.process",
    "lnsim.stages",
    "subprocess",
)
IMPORT = re.compile(r"^\s*(?:from|import) ([\w.]+)", re.MULTILINE)
MARKER = re.compile(r"\bpytest\.mark\.(\w+)")
# Tests with these markers need root, other software or minutes.
SLOW_MARKERS = frozenset(
    ("cluster", "e2e", "exploration", "interop", "neighbours", "scenarios", "systemd", "tools", "tor")
)

# Seeds of `explore`: the few that catch the most mutants, the best first (docs/develop/mutation-testing.md).
FAST_SEEDS = (3, 1, 29, 4, 6, 9)
FAST_TESTS = (
    "tests/e2e/test_kill.py::test_a_frontend_is_killed_and_its_peers_pay_on_through_the_other",
    *(
        f"tests/lnsim/commands/explore/test_world_seeds.py::test_nothing_is_lost[{seed}]"
        for seed in FAST_SEEDS
    ),
)
# Of these folders and files, the tests without a slow marker, PostgreSQL or Bitcoin Core.
FAST_PATHS = (
    "tests/lnsim/opponent/",
    "tests/node/backend/books/test_history.py",
    "tests/node/backend/chain/feebump/test_hostile_mempool.py",
    "tests/node/backend/channels/",
    "tests/node/backend/graph/",
    "tests/node/backend/link/",
    "tests/node/backend/payments/",
    "tests/node/backend/peers/",
    "tests/node/backend/relay/",
    "tests/node/backend/store/test_lease_deadline.py",
    "tests/node/frontend/",
    "tests/test_tidy.py",
)


def is_quick(item) -> bool:
    return is_quick_file(item.path) and _needs_only_python(item) and not item.get_closest_marker("property")


def is_fast(item) -> bool:
    is_listed = item.nodeid.startswith(FAST_PATHS) and _needs_only_python(item)
    return is_listed or item.nodeid in FAST_TESTS or is_quick(item)


def is_fast_file(path: Path) -> bool:
    """Whether it may hold fast tests. The others are not even imported."""
    name = path.relative_to(TESTS.parent).as_posix()
    is_listed = name.startswith(FAST_PATHS) or any(test.startswith(f"{name}::") for test in FAST_TESTS)
    return is_listed or is_quick_file(path)


@cache
def markers_in(path: Path) -> frozenset[str]:
    """Read from the text, since importing every test file costs each worker ten seconds."""
    return frozenset(MARKER.findall(path.read_text()))


def check_markers(item) -> None:
    """A slow marker that comes from another file would drop the test from every suite."""
    for mark in item.iter_markers():
        if mark.name in SLOW_MARKERS and mark.name not in markers_in(item.path):
            raise pytest.UsageError(
                f"{item.nodeid}: write `pytest.mark.{mark.name}` in this file, or --files-marked misses it"
            )


def _needs_only_python(item) -> bool:
    parameters = item.callspec.params.values() if hasattr(item, "callspec") else ()
    servers = {"postgres", "core", "core_ledger"}
    needs = {*item.fixturenames, *(parameter for parameter in parameters if isinstance(parameter, str))}
    return servers.isdisjoint(needs) and SLOW_MARKERS.isdisjoint(mark.name for mark in item.iter_markers())


@cache
def is_quick_file(path: Path) -> bool:
    """The conftest.py of its folders count as its imports, but for the one of all tests."""
    conftests = (folder / "conftest.py" for folder in path.parents if TESTS in folder.parents)
    modules = imported_by(path, *conftests)
    return not any(f"{module}.".startswith(f"{slow}.") for module in modules for slow in SLOW_MODULES)


@cache
def imported_by(*paths: Path) -> frozenset[str]:
    """The modules that these files import, directly or through other files of the tests."""
    files, seen = list(paths), {SUPPORT / "waiting.py"}  # which only names the simulator's loop
    modules = set()
    while files:
        if (file := files.pop()) in seen or not file.exists():
            continue
        seen.add(file)
        for module in _imports(file):
            modules.add(module)
            files += [file.with_name(f"{module}.py"), SUPPORT / f"{module}.py"]
    return frozenset(modules)


@cache
def _imports(path: Path) -> list[str]:
    return IMPORT.findall(path.read_text())
