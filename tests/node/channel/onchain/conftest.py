"""Bitcoin Core's consensus engine, which judges our witnesses."""

import pytest

from lnsim.chain.engine import Engine


@pytest.fixture(scope="module")
def engine(tmp_path_factory):
    return Engine(tmp_path_factory.mktemp("engine"))
