"""A backend with one channel, for the tests that bring none of their own."""

import pytest
from backend_bench import Bench


@pytest.fixture
async def bench(chain, tmp_path):
    made = await Bench(tmp_path / "node", chain).start()
    await made.connect(made.peer("alice"), made.frontend())
    await made.open_from(made.peers[0])
    yield made
    assert not made.runtime.failures
    await made.drop()
