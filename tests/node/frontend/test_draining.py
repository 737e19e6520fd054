"""Moving a frontend's peers away: evenly, and nobody comes in meanwhile."""

import asyncio

from hypothesis import given
from hypothesis import strategies as st
from noise_client import Site
from scripted_backend import PATIENCE_S

from node.frontend.draining import DrainSchedule
from node.frontend.health import readiness_problems
from node.link.messages import DRAINS, DrainFrontend, FrontendStatus, Hello


@given(st.integers(0, 5_000), st.floats(0.5, 3_600))
def test_a_drain_disconnects_peers_evenly_until_none_is_left(count: int, over_s: float):
    draining, left, most = DrainSchedule(100.0, over_s, count), count, 0
    for second in range(int(over_s) + 2):
        due = draining.due(100.0 + second, left)
        most, left = max(most, due), left - due
    assert left == 0
    assert most <= count / max(over_s, 1.0) + 2 or over_s < 2


def test_peers_that_leave_count_towards_the_drain():
    draining = DrainSchedule(0.0, 10.0, 100)
    assert draining.due(5.0, 100) == 50
    assert draining.due(5.0, 40) == 0


async def test_a_drained_frontend_lets_its_peers_go_and_nobody_in(site: Site):
    frontend = await site.open()
    assert DRAINS in site.backend.heard.of(Hello)[0].capabilities
    _, first = await site.peer("first")
    _, second = await site.peer("second")
    address = frontend.address
    site.backend.send(DrainFrontend(0.1))

    assert await site.backend.ended(first.session) == "drained"
    assert await site.backend.ended(second.session) == "drained"
    assert await site.refuses(address)
    assert readiness_problems(frontend) == ["draining, 0 sessions are left"]
    await site.backend.heard.until(lambda: [s for s in site.backend.heard.of(FrontendStatus) if s.draining])

    site.backend.send(DrainFrontend(None))
    await asyncio.wait_for(frontend.listening.wait(), PATIENCE_S)
    assert readiness_problems(frontend) == []
    await site.peer("third")


async def test_a_frontend_that_is_told_to_end_drains_first_as_configured(site: Site):
    frontend = await site.open(drain_s=0.1)
    _, ready = await site.peer("first")
    await asyncio.wait_for(frontend.leave(), PATIENCE_S)

    assert await site.backend.ended(ready.session) == "drained"
    assert not frontend.connections


async def test_the_backend_hears_of_an_open_port_before_any_peer_and_without_a_heartbeat(
    site: Site, monkeypatch
):
    """Else `lnnode cluster` shows "syncing" after `lnnode join` has said that the frontend serves."""
    monkeypatch.setattr("node.frontend.frontend.TICK_INTERVAL_S", 3_600)

    def reported():
        status = site.backend.heard.of(FrontendStatus)[-1]
        return status.ready, status.draining

    frontend = await site.open()
    await site.peer("first")
    assert reported() == (True, False)

    frontend.drain(60)
    await site.backend.heard.until(lambda: reported() == (False, True))

    frontend.drain(None)
    await site.listening()
    await site.peer("second")
    assert reported() == (True, False)
