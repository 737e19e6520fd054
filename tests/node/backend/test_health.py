"""The backend's readiness check, which gives the same causes as its alarms."""

import asyncio

import pytest
from backend_bench import Bench, FastStore
from waiting import until

from lnsim.chain.embedded import EmbeddedBitcoind
from node.backend import metrics
from node.backend.health import readiness_problems
from node.backend.store.store import StoreUnavailable
from node.runtime.diagnosis.disk import DiskSpace
from node.runtime.diagnosis.host import HostMonitor


class FailingStore(FastStore):
    lease_left_s = None
    is_unreachable = False

    def commit(self, statements):
        if self.is_unreachable:
            raise StoreUnavailable("database: connection refused")
        super().commit(statements)


@pytest.fixture
async def bench(tmp_path, chain: EmbeddedBitcoind):
    async def read():
        return made.disks

    made = Bench(tmp_path, chain)
    made.disks = []
    await made.start(FailingStore(tmp_path / "db.sqlite"), host=HostMonitor(read=read))
    yield made
    await made.drop()


async def codes(bench) -> list[str]:
    return [alarm["code"] for alarm in await bench.backend.commands.alarms()]


@pytest.mark.parametrize("lease_left_s", [None, 0.5])  # SQLite knows no lease
async def test_a_synced_leader_is_ready_without_a_frontend(bench, lease_left_s):
    bench.backend.store.lease_left_s = lease_left_s
    assert (readiness_problems(bench.backend), await codes(bench)) == ([], ["no_frontend"])


async def test_an_expired_lease_hides_that_the_frontends_are_gone(bench):
    bench.backend.store.lease_left_s = 0.0
    (said,) = readiness_problems(bench.backend)
    assert "lease" in said
    assert await codes(bench) == ["database_unavailable"]


async def test_a_commit_that_keeps_failing_has_an_alarm_until_it_succeeds(bench, monkeypatch):
    monkeypatch.setattr("node.backend.api.cause_alarms.FAILING_S", 0.0)
    backend = bench.backend
    backend.store.is_unreachable = True
    making = asyncio.ensure_future(backend.commands.invoice(amount_msat=1_000))
    await until(lambda: readiness_problems(backend))
    assert readiness_problems(backend) == ["the database does not answer: connection refused"]
    assert await codes(bench) == ["database_unavailable"]

    backend.store.is_unreachable = False
    await making
    assert (readiness_problems(backend), await codes(bench)) == ([], ["no_frontend"])


async def test_a_full_disk_makes_it_unready_only_as_the_cause_of_an_outage(bench):
    bench.disks = [DiskSpace("/data", 0, 10**9)]
    assert (await codes(bench), readiness_problems(bench.backend)) == (["disk_full"], [])
    (metric,) = (family for family in metrics.gather(bench.backend) if family.name == "lnnode_host_alarms")
    assert metric.samples[0].value == 1

    bench.backend.store.lease_left_s = 0.0
    assert await codes(bench) == ["disk_full"]
    assert readiness_problems(bench.backend) == ["the disk of /data is full: it has no space left"]


async def test_a_backend_without_a_chain_is_not_ready(bench):
    bench.backend.chain._watcher.failure = "refused"
    assert readiness_problems(bench.backend) == ["the chain can't be followed: refused"]
    assert await codes(bench) == ["chain_unreachable", "no_frontend"]


async def test_a_stopped_backend_reports_only_that(bench):
    await bench.runtime.drop()
    bench.backend.chain._watcher.failure, bench.backend.store.lease_left_s = "refused", 0.0
    assert len(readiness_problems(bench.backend)) == 1
