"""A process under its supervisor."""

import asyncio

from lnsim.stages.world.loop import run
from lnsim.stages.world.service import WorldService
from lnsim.stages.world.world import World

elapse = asyncio.sleep  # virtual time: nobody waits


class Slow:
    """A program that takes a second to stop, and notes it."""

    def __init__(self, stops: list[float]) -> None:
        self._stops = stops

    async def start(self) -> None:
        """It is ready at once."""

    async def stop(self) -> None:
        self._stops.append(asyncio.get_running_loop().time())
        await elapse(1.0)


def test_two_restarts_at_once_stop_it_once() -> None:
    """Of two signals to a real process the second changes nothing."""
    stops = list[float]()

    async def story() -> None:
        world = World(1)
        service = WorldService(world, "backend", lambda _: Slow(stops))
        await service.start()
        await asyncio.gather(service.restart(), service.restart())
        assert service.up.is_set()
        world.close()

    run(story())
    assert len(stops) == 1
