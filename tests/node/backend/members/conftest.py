"""A leader with its own CA, whose members call it often."""

import pytest
from joined_cluster import JoinedCluster


@pytest.fixture(autouse=True)
def _quick(monkeypatch):
    monkeypatch.setattr("node.membership.join_protocol.SYNC_INTERVAL_S", 0.1)
    monkeypatch.setattr("node.backend.members.membership.UPKEEP_INTERVAL_S", 0.05)


async def started(directory, chain, database=""):
    made = JoinedCluster(directory, chain, database)
    await made.start_backend()
    return made


@pytest.fixture
async def cluster(tmp_path, chain):
    made = await started(tmp_path, chain)
    yield made
    await made.end()


@pytest.fixture
async def on_postgres(tmp_path, chain, postgres):
    made = await started(tmp_path, chain, postgres.database())
    yield made
    await made.end()
