"""One embedded chain serves all tests of a module: mining it takes longer than most of them."""

import pytest
from databases import PostgresPlace, SqlitePlace
from ledgers import CoreLedger, EmbeddedLedger

from lnsim.chain.embedded import EmbeddedNode
from lnsim.foreign.programs import find


@pytest.fixture(scope="module")
def chain():
    node = EmbeddedNode(lambda: 1_760_000_000.0, blocks=130)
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
    """No package registry has bitcoind, so its absence is a skip in CI too."""
    if (program := find("bitcoind")) is None:
        pytest.skip("needs Bitcoin Core: put bitcoind in PATH, or set BITCOIND")
    made = CoreLedger(program, tmp_path / "core")
    yield made
    made.end()


@pytest.fixture(params=["embedded", "core"])
def ledger(request):
    return request.getfixturevalue(f"{request.param}_ledger")


@pytest.fixture
async def rig(ledger, tmp_path):
    """On both chains. For one of them: `@pytest.mark.parametrize("ledger", ["core"], indirect=True)`."""
    from chain_rig import Rig  # it imports a test module, which pytest must see first to rewrite its asserts

    made = await Rig.start(ledger, tmp_path / "node")
    yield made
    await made.bench.drop()
    assert not made.bench.runtime.failures
