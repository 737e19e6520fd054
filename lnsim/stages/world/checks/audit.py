"""A look into every node of a world, again and again: what a rare moment would show is there to be seen before."""

import asyncio
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from itertools import count

from lnsim.stages.world.checks.coherent import contradictions
from lnsim.stages.world.checks.rehearsal import Rehearsal
from lnsim.stages.world.checks.stored import premature, unstored
from node.backend.backend import Backend
from node.backend.store.store import StoreAway
from node.runtime.runtime import Runtime

LOOK_S = 0.5  # from one look to the next
POLL_S = 0.05  # until a node has nothing on its way to its database
LATER_LOOK_S = 3.0  # once the faults are over: little changes then, and it may be long until the end
MAX_TOLD = 3  # of one look


class Audit:
    """Mutable: remembers whose turn it is."""

    def __init__(
        self,
        backends: Callable[[], Mapping[str, Backend]],
        runtime: Callable[[], Runtime],
        complain: Callable[[str], None],
        has_lost_data: Callable[[], bool] = bool,
    ) -> None:
        """`backends`: those that are there, by name, the node under test first. `runtime`: for one that only reads."""
        self._backends = backends
        self._runtime = runtime
        self._complain = complain
        self._has_lost_data = has_lost_data
        self._rehearsal = Rehearsal()

    async def run(self, busy_s: float) -> None:
        """Until something is found: the rest would only follow from it. `busy_s`: how long faults may come."""
        loop = asyncio.get_running_loop()
        calm_s = loop.time() + busy_s
        for turn in count():
            await asyncio.sleep(LOOK_S if loop.time() < calm_s else LATER_LOOK_S)
            names = list(self._backends())
            name = names[turn // 2 % len(names) if turn % 2 else 0] if names else ""
            if found := [*self._contradictions(), *self._ends(), *await self.look(name)]:
                for complaint in found[:MAX_TOLD]:
                    self._complain(complaint)
                return

    def published(self, name: str, tx: bytes) -> None:
        """A node hands this to its bitcoind right now."""
        backend = self._backends().get(name)
        with suppress(StoreAway):
            for complaint in premature(backend, tx) if backend else ():
                self._complain(f"{name} publishes {complaint}")

    def _contradictions(self) -> Iterator[str]:
        for name, backend in self._backends().items():
            # a stop leaves some decisions to the next life
            if backend.running and backend.journal.is_settled and not backend.stop_requested.is_set():
                yield from (f"{name}: {complaint}" for complaint in contradictions(backend))

    def _ends(self) -> list[str]:
        """What would be lost if channels ended by force now."""
        if self._has_lost_data():
            return []  # the two ends of a channel no longer have the same state
        settled = {
            name: backend
            for name, backend in self._backends().items()
            if backend.running and backend.journal.is_settled
        }
        try:
            return list(self._rehearsal.complaints(settled))
        except StoreAway:
            return []
        except Exception as error:  # noqa: BLE001 - whatever it is, a block would show it
            return [f"a channel could not end by force: {error!r}"]

    async def look(self, name: str) -> list[str]:
        """What one node has not stored, once nothing of it is on its way."""
        while (backend := self._backends().get(name)) is not None:
            if backend.running and backend.journal.is_settled:
                try:
                    found = list(unstored(backend, self._runtime()))
                except StoreAway:
                    pass
                except Exception as error:  # noqa: BLE001 - whatever it is, a start would end with it
                    return [f"{name} could not start after a kill: {error!r}"]
                else:
                    return [f"{name} would not know after a kill: {each}" for each in found]
            await asyncio.sleep(POLL_S)
        return []
