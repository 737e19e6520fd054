"""Bitcoin Core's consensus engine, which judges our witnesses."""

import pytest

from lnsim.chain.engine import ValidationEngine


@pytest.fixture(scope="module")
def engine(tmp_path_factory):
    return ValidationEngine(tmp_path_factory.mktemp("engine"))
