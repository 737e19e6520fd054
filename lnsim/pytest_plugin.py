"""The `lnsim_cluster` fixture. Every pytest run of the environment loads this module, so it imports nothing more of ours."""

from collections.abc import Iterator
from contextlib import ExitStack
from importlib import import_module
from typing import TYPE_CHECKING

import pytest

import lnsim
from lnsim.imports import our_name

if TYPE_CHECKING:
    from lnsim.testing import Cluster


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Keep pytest from rewriting the assertions of our whole distribution, which takes seconds. No public call does."""
    marked: set[str] = getattr(early_config.pluginmanager.rewrite_hook, "_must_rewrite", set())
    marked -= {"lnsim", "node", "lndapi", "tor"}


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "lnsim_cluster(**arguments): arguments of lnsim.testing.Cluster")


@pytest.fixture
def lnsim_cluster(request: pytest.FixtureRequest) -> Iterator["Cluster"]:
    """A new funded regtest cluster with peers. The marker of the same name takes the arguments of `Cluster`."""
    marker = request.node.get_closest_marker("lnsim_cluster")
    try:
        with import_module(our_name("node.runtime.extras")).needing_extras():
            from lnsim.testing import Cluster, ProgramMissing  # noqa: PLC0415 - needs the extra
    except lnsim.Refused as error:
        raise pytest.fail.Exception(f"lnsim_cluster: {error}", pytrace=False) from None
    with ExitStack() as running:
        try:
            cluster = running.enter_context(Cluster(*marker.args, **marker.kwargs) if marker else Cluster())
        except ProgramMissing as error:
            pytest.skip(f"lnsim_cluster: {error}")
        yield cluster
