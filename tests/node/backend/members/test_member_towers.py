"""A tower that joins is used without a command, until it is removed."""

import asyncio
import shutil

import pytest
from joined_cluster import refusal
from ports import free_port
from waiting import until

from lndapi.backend import BackendClient
from lndapi.events import EventFanout
from lndapi.handlers.towers import get_own_tower
from lndapi.node import HandlerContext
from lndapi.protos.watchtower_pb2 import GetInfoRequest
from node.backend.api.server import ApiServer
from node.backend.api.tower_alarms import tower_alarms
from node.config.tower import TowerConfig
from node.membership.joining import MemberPorts, join
from node.runtime.http.server import HttpServer
from node.tower.tower import Tower

pytestmark = [pytest.mark.usefixtures("tls_leftovers"), pytest.mark.filterwarnings("ignore::ResourceWarning")]


async def start_tower(cluster, settings, **changes) -> Tower:
    own = {"tower_dir": str(cluster.directory / "states"), "bitcoind": {"user": "rpc"}}
    tower = Tower(
        cluster.runtime,
        cluster.config(TowerConfig, "tower", settings | own | changes),
        cluster.chain.client(),
    )
    cluster.running.append(tower)
    await tower.start()
    return tower


async def lnd_tower_info(cluster):
    """What `lncli tower info` shows."""
    server = HttpServer(ApiServer(cluster.api, "").application, f"unix:{cluster.directory / 'lnd'}", None)
    await server.start()
    try:
        async with BackendClient(server.address) as backend:
            return await get_own_tower(HandlerContext(backend, EventFanout(backend)), GetInfoRequest())
    finally:
        await server.stop()


async def test_the_backend_follows_a_member_tower(cluster, monkeypatch):
    monkeypatch.setattr("node.backend.backend.TICK_INTERVAL_S", 0.02)
    token, ports = await cluster.token("tower"), MemberPorts(tower=free_port())
    joined = await asyncio.to_thread(join, token, cluster.directory / "t1", "t1", "", ports)
    assert (joined.seed, set(joined.settings)) == ("", {"cluster", "listen"})
    public = {"listen": f"127.0.0.1:{free_port()}"}
    tower = await start_tower(cluster, joined.settings, public=public)
    await until(lambda: tower.sessions.counts[False] == 1)
    membership = cluster.leader.membership
    assert [each.sources for each in membership.roster(membership.registry.rows["t1"]).openings] == [
        ("127.0.0.1",),
        None,
    ]
    assert "lnnode remove t1" in str(await refusal(cluster.api.removetower(tower=tower.key.hex())))
    info = await lnd_tower_info(cluster)
    assert (info.pubkey, info.uris) == (tower.key, [f"{tower.key.hex()}@{joined.settings['listen']}"])

    await cluster.stop(tower)
    shutil.rmtree(cluster.directory / "states")
    tower = await start_tower(cluster, joined.settings, network="signet")
    await until(lambda: list(cluster.leader.towers.by_key) == [tower.key])
    membership.since_s = 0.0
    await until(lambda: "bitcoind is on another network" in membership.tower_error("t1"))
    monkeypatch.setattr("node.backend.api.tower_alarms.FAILING_S", 0.0)
    assert 'the tower "t1" fails' in next(tower_alarms(cluster.leader))[0]

    await cluster.api.remove(name="t1")
    await until(lambda: not cluster.leader.towers.by_key)
