"""A watch that is forgotten before its first round leaves the watcher at rest."""

import asyncio

import pytest
import town
from planting import planted


@pytest.mark.parametrize("ledger", ["embedded"], indirect=True)
async def test_a_forgotten_watch_causes_no_busy_loop(rig):
    watcher, rounds = rig.bench.backend.chain._watcher, []
    wait = watcher._wait

    async def after_a_round_trip(_):
        rounds.append(asyncio.get_running_loop().time())
        await town.elapse(0.005)
        return await wait()

    with planted(type(watcher), "_wait", after_a_round_trip):
        watcher.watch_gone("key", bytes(32), 0)
        watcher.forget("key")
        await town.elapse(1)
    assert 0 < len(rounds) < 20
