"""The backend goes and comes back, with real processes: idle peers do not notice, and payments go on.

LNSIM_IDLE_PEERS sets how many idle peers there are: the test takes 300, the figures in the documentation are of 1,000.
"""

import asyncio
import time

import pytest
import pytest_asyncio
from cluster_network import build_network, sessions
from hub_traffic import paying
from idle_sessions import BACK_S, IDLE, adopted, idle_peers, still_pinged

from lnsim.process import process as cluster_process
from lnsim.process.waiting import wait_until
from lnsim.stages.cluster.cluster import ManualCluster

pytestmark = [pytest.mark.e2e, pytest.mark.asyncio(loop_scope="module")]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory):
    said = []
    limits = {"max_peers_without_channels": 2 * IDLE}
    directory = tmp_path_factory.mktemp("restart")
    made = ManualCluster(directory, 2, ["payer", "payee"], lambda *what: said.append(what), limits)
    try:
        await made.start()
        await build_network(made)
        yield made
    finally:
        await made.stop()
    assert not made.supervisor.given_up, said
    assert made.supervisor.left_over() == 0


async def has_gone(cluster: ManualCluster, restarts: int) -> None:
    backend = cluster.supervisor.children["backend"]

    async def back() -> bool:
        return backend.restarts > restarts and backend.is_up

    await wait_until(back, BACK_S, "the backend is up again")


async def resumed_s(cluster: ManualCluster, traffic) -> float:
    """How long after the backend was back the next payment settled."""
    began_s, settled = time.monotonic(), traffic.settled

    async def another() -> bool:
        return traffic.settled > settled

    await wait_until(another, BACK_S, "a payment settles")
    return time.monotonic() - began_s


async def test_a_planned_restart_closes_no_session_and_payments_go_on(cluster: ManualCluster):
    async with idle_peers(cluster) as (swarm, figures), paying(cluster) as traffic:
        held = await sessions(cluster)
        backend = cluster.supervisor.children["backend"]
        pid, began_s = backend.pid, time.monotonic()
        restarting = asyncio.create_task(cluster.supervisor.restart("backend"))

        async def gone() -> bool:
            return backend.pid != pid

        await wait_until(gone, BACK_S, "the backend has stopped")
        stopped_s = time.monotonic() - began_s
        assert stopped_s < cluster_process.STOP_GRACE_S, "it stopped by itself"
        await restarting
        away_s = time.monotonic() - began_s
        took_s = await resumed_s(cluster, traffic)
        await still_pinged(swarm)
        assert figures.counts["swarm.lost"] == 0
        assert await sessions(cluster) == held
        await traffic.settle(20)
        failed = traffic.failed
    print(
        f"planned restart, {IDLE} idle: 0 closed; stopped in {stopped_s:.2f} s, up after {away_s:.2f} s; "
        f"a payment {took_s:.2f} s later; {failed} failed"
    )


async def test_a_killed_backend_closes_no_idle_session_and_payments_go_on(
    cluster: ManualCluster, monkeypatch
):
    monkeypatch.setattr(cluster_process, "RESTART_PAUSE_S", 0.1)
    backend = cluster.supervisor.children["backend"]
    async with idle_peers(cluster) as (swarm, figures), paying(cluster) as traffic:
        restarts = backend.restarts
        backend.kill()
        await has_gone(cluster, restarts)
        took_s = await resumed_s(cluster, traffic)
        await still_pinged(swarm)
        assert figures.counts["swarm.lost"] == 0
        assert await adopted(cluster) == IDLE + len(cluster.peers)
        await traffic.settle(20)
    print(f"kill -9, {IDLE} idle: 0 closed; a payment after {took_s:.2f} s")
