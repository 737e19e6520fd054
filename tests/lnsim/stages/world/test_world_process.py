"""What a killed process leaves behind."""

import asyncio
import gc

from town import elapse

from lnsim.stages.world.loop import run
from lnsim.stages.world.world import World


def test_a_clean_up_that_a_kill_leaves_waiting_is_no_complaint():
    async def never_ends():
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.Event().wait()

    async def story():
        world, complaints = World(1), []
        world.report_violation = complaints.append
        for _ in range(2):  # the second life replaces the first, which nothing holds then
            runtime = world.process("backend")
            runtime.spawn(never_ends(), "call")
            await elapse(1)
            runtime.process.kill()
            await elapse(1)
        gc.collect()
        world.close()
        return complaints

    assert run(story()) == []


def test_the_garbage_collector_runs_no_code_of_a_killed_process():
    """It would at a moment that no seed decides."""
    ran = []

    async def stuck_in_its_clean_up():
        try:
            await asyncio.Event().wait()
        finally:
            try:
                await asyncio.Event().wait()
            finally:
                ran.append(True)

    async def story():
        world = World(1)
        for _ in range(2):
            runtime = world.process("backend")
            runtime.spawn(stuck_in_its_clean_up(), "call")
            await elapse(1)
            runtime.process.kill()
            await elapse(1)
        gc.collect()
        world.close()
        return list(ran)

    assert run(story()) == []


def test_the_garbage_collector_ends_no_task_of_a_process_that_was_replaced_without_a_kill():
    """A node that is stopped leaves its waiting calls to the exit of its process."""

    async def story():
        world = World(1)
        for _ in range(2):
            world.process("backend").spawn(asyncio.Event().wait(), "call")
            await elapse(1)
        gc.collect()
        world.close()
        return list(world.complaints)

    assert run(story()) == []
