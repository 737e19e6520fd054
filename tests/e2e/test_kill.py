"""With real processes: kill any frontend, kill the backend, while payments run."""

import msgspec
import pytest
import pytest_asyncio
from cluster_network import build_network, sessions
from hub_traffic import paying

from lnsim.peers.hub import peer_config
from lnsim.process import process as cluster_process
from lnsim.process.process import ChildProcess, command
from lnsim.process.waiting import wait_until
from lnsim.stages.cluster.cluster import ManualCluster

pytestmark = [pytest.mark.e2e, pytest.mark.asyncio(loop_scope="module")]

TERM_S = 15.0


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory):
    said = []
    made = ManualCluster(
        tmp_path_factory.mktemp("run"), 2, ["payer", "payee"], lambda *what: said.append(what)
    )
    try:
        await made.start()
        await build_network(made)
        yield made
    finally:
        await made.stop()
    assert not made.supervisor.given_up, said
    assert made.supervisor.left_over() == 0


async def test_a_frontend_is_killed_and_its_peers_pay_on_through_the_other(cluster: ManualCluster):
    async with paying(cluster) as traffic:
        held = await sessions(cluster)
        victim = held[cluster.peers[0].node_id]
        cluster.supervisor.children[victim].kill()

        async def elsewhere() -> bool:
            now = await sessions(cluster)
            return len(now) == len(cluster.peers) and now[cluster.peers[0].node_id] != victim

        await wait_until(elsewhere, 60, "every peer has a session, the payer's at the other frontend")
        await traffic.settle(20)


async def test_the_backend_is_killed_twice_and_every_channel_carries_on(cluster: ManualCluster, monkeypatch):
    monkeypatch.setattr(cluster_process, "RESTART_PAUSE_S", 0.1)
    backend = cluster.supervisor.children["backend"]
    async with paying(cluster) as traffic:
        for _ in range(2):
            restarts = backend.restarts
            backend.kill()

            async def back(restarts: int = restarts) -> bool:
                return backend.restarts > restarts and backend.pid is not None

            await wait_until(back, 60, "the backend is up again")
            await traffic.settle(60)


async def ends_in_time(child: ChildProcess) -> int | None:
    await child.stop(grace_s=TERM_S)
    return child._process.returncode


async def test_sigterm_ends_every_kind_of_process_in_time_and_with_status_0(cluster: ManualCluster, tmp_path):
    await cluster.chain.call("createwallet", "alone")
    config = peer_config(tmp_path, "alone", cluster.endpoint, 1.0)
    path = tmp_path / "alone.yaml"
    path.write_bytes(msgspec.yaml.encode(config))
    alone = await cluster.supervisor.start("alone", [*command("lnnode"), "standalone", str(path)])
    children = cluster.supervisor.children
    ended = {}
    for name in ("alone", "f1", "backend", "f2"):  # f2 has lost its backend
        ended[name] = await ends_in_time(children[name])
    assert ended == dict.fromkeys(ended, 0)
    assert alone.pid is None
