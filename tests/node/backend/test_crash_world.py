"""The harness of the crash tests: a killed node does nothing more, and a slow machine changes nothing."""

import asyncio
import time

import pytest
from crash_world import World


@pytest.fixture
async def world(tmp_path):
    started = World(tmp_path)
    await started.start()
    yield started
    await started.stop()
    started.chain.close()


async def test_a_queued_callback_of_a_killed_node_starts_no_task(world):
    ran = []

    async def work(name):
        ran.append(name)

    for name in "AB":
        asyncio.get_running_loop().call_soon(world[name].runtime.spawn, work(name), "late")
    world["A"].kill()
    await world.quiet()
    assert ran == ["B"]


async def test_a_stalled_machine_fires_no_timer_early(world):
    loop, fired = asyncio.get_running_loop(), []
    loop.call_later(0, fired.append, "due")
    loop.call_later(0.05, fired.append, "later")
    loop.call_soon(time.sleep, 0.06)
    await world.quiet()
    assert fired == ["due"]
