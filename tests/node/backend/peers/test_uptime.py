"""What is recorded of a peer's connections, whose fault an outage is, and the alarm for a long absence."""

import pytest
from backend_bench import Bench
from road import Road

from node.accounting.outages import GRACE_S
from node.backend.store.tables import CHANNEL_UPTIME, PEER_UPTIME
from node.link.messages import SessionEnded

HOUR_S, DAY_S = 3_600, 86_400


@pytest.fixture
async def road(chain, tmp_path):
    made = await Road(await Bench(tmp_path / "node", chain).start()).build()
    yield made
    assert not made.bench.runtime.failures
    await made.bench.drop()


async def pass_time(road, for_s):
    road.bench.backend.uptime.on_beat()
    road.bench.runtime.time_s += for_s
    for link in road.bench.backend.switchboard.links.values():
        link.heard_s = road.bench.runtime.time_s
    await road.bench.backend.uptime.on_tick()
    await road.bench.settle()


async def leave(road, peer):
    frontend, number = peer.place
    frontend.tell(SessionEnded(number, "closed by the peer"))
    peer.disconnect()
    await road.bench.settle()


async def come_back(road, *peers):
    for peer in peers:
        await road.bench.connect(peer, road.bench.frontends[-1])
    await road.bench.settle()


async def restart(road, down_s, *, clock_error_s=0):
    time_s = road.bench.runtime.time_s
    await road.bench.drop()
    await road.bench.start()
    road.bench.runtime.time_s = time_s + down_s + clock_error_s
    road.bench.frontend()
    await road.bench.settle()


async def figures(road, peer):
    (info,) = (info for info in await road.ask("peers") if info["node_id"] == peer.node_id.hex())
    return info["uptime_s"], info["observed_s"], info["disconnections"], info["last_seen_s"]


@pytest.mark.parametrize("clock_error_s", [0, 400 * DAY_S, -400 * DAY_S])
async def test_an_absence_outlasts_a_restart_and_has_an_alarm(road, clock_error_s):
    await pass_time(road, 10 * DAY_S)
    await leave(road, road.bob)
    left_s = road.bench.runtime.time_s
    await pass_time(road, 60 * DAY_S)
    await restart(road, 3 * DAY_S, clock_error_s=clock_error_s)
    await come_back(road, road.alice)
    assert await figures(road, road.bob) == (10 * DAY_S, 70 * DAY_S, 1, left_s)
    assert await figures(road, road.alice) == (70 * DAY_S, 70 * DAY_S, 0, road.bench.runtime.time_s)
    await road.bench.backend.waits.on_tick()
    (alarm,) = (alarm for alarm in await road.ask("alarms") if alarm["code"].startswith("peer_"))
    assert alarm["code"] == "peer_absent"
    assert alarm["text"].endswith(
        "for 60 days, last seen on 2025-10-19; its channels hold 700,000 sat of ours"
    )
    await come_back(road, road.bob)
    (details,) = await road.ask("channeldetails", node_id=road.bob.node_id.hex())
    assert (details["uptime_s"], details["lifetime_s"]) == (10 * DAY_S, 70 * DAY_S)
    assert [peer["flaps"] for peer in await road.ask("peerdetails")] == [1, 3]
    assert "peer_absent" not in [alarm["code"] for alarm in await road.ask("alarms")]


async def test_a_peer_that_does_not_return_after_our_restart_was_last_seen_before_it(road):
    await pass_time(road, HOUR_S)
    stopped_s = road.bench.runtime.time_s
    for _ in range(2):
        await restart(road, DAY_S)
        await pass_time(road, HOUR_S)
    assert await figures(road, road.bob) == (HOUR_S, 3 * HOUR_S, 1, stopped_s)


async def test_a_lost_frontend_is_not_the_peers_fault(road):
    road.bench.frontend("f2")
    await road.bench.settle()
    road.bench.frontends[0].lose()
    await pass_time(road, GRACE_S)
    await come_back(road, road.alice)
    await pass_time(road, HOUR_S - GRACE_S)
    assert (await figures(road, road.alice))[:3] == (HOUR_S, HOUR_S, 0)
    assert (await figures(road, road.bob))[:3] == (0, HOUR_S, 1)


async def test_time_in_maintenance_does_not_count(road):
    await pass_time(road, HOUR_S)
    await road.ask("setmaintenance", enabled=True)
    await road.bench.until(lambda: road.bob.place is None)
    await pass_time(road, DAY_S)
    await road.ask("setmaintenance", enabled=False)
    await come_back(road, road.bob)
    assert (await figures(road, road.bob))[:3] == (HOUR_S, HOUR_S, 0)


async def test_only_peers_with_an_open_channel_are_stored(road):
    stranger, store = road.bench.peer("stranger"), road.bench.backend.store
    await come_back(road, stranger)
    stranger.open(road.bench.backend.node_id)  # and never funds it
    await road.bench.settle()
    await stranger.fund()
    await road.bench.settle()
    await leave(road, stranger)
    await road.ask("forceclose", channel_id=road.channel(road.alice).channel_id.hex())
    await pass_time(road, HOUR_S)
    assert [row.node_id for row in PEER_UPTIME.all.read(store)] == [road.bob.node_id]
    assert sorted(row.closed for row in CHANNEL_UPTIME.all.read(store)) == [0, 1]
