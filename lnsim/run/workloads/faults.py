"""Fault injection workloads: of processes, links, the disk, peers and tor. Each marks the run's time axis."""

import asyncio
import random
from collections.abc import Iterator
from typing import assert_never

from lnsim.peers.gauges import answer_or_none
from lnsim.process.api_client import calls
from lnsim.process.waiting import wait_until
from lnsim.run.context import RepeatingRunner, WorkloadRunner
from lnsim.scenario import registry, rules
from lnsim.scenario import workloads as wl
from lnsim.scenario.check import frontends
from lnsim.scenario.clusters import other_processes
from lnsim.scenario.model import FieldErrors, Scenario
from lnsim.scenario.network import killable_peers
from lnsim.scenario.rules import Capability
from lnsim.scenario.stage import LinkState, onion_of

LINK_FAULTS = ("cut", "clog", "delay")
Simple = wl.Kill | wl.Restart | wl.Pause | wl.LinkFault | wl.SlowDisk
LINK_STATES = {"cut": LinkState.CUT, "clog": LinkState.CLOGGED, "delay": LinkState.DELAYED}
BACK_TIMEOUT_S = 60.0  # for a process to come back before the next one goes


@registry.workload
class FaultRunner(RepeatingRunner[Simple]):
    """Runs one entry that disturbs a process, a link or the disk, once or again and again."""

    chance = "what is hit"

    @staticmethod
    def errors(workload: Simple, scenario: Scenario) -> FieldErrors:
        if isinstance(workload, wl.LinkFault):
            yield from rules.process(workload.what, (wl.ANY_FRONTEND, *frontends(scenario)))
            if workload.how not in LINK_FAULTS:
                yield "how", f"one of {', '.join(LINK_FAULTS)}"
        elif not isinstance(workload, wl.SlowDisk):
            yield from rules.process(workload.what, _exposed(workload, scenario))

    @classmethod
    def may_end_sessions(cls, workload: Simple, scenario: Scenario) -> bool:
        if isinstance(workload, wl.Kill | wl.Restart):
            return workload.what in (wl.ANY_FRONTEND, *frontends(scenario))
        return not isinstance(workload, wl.SlowDisk)

    @staticmethod
    def drawn(draw: random.Random, scenario: Scenario, for_s: float) -> Iterator[Simple]:
        processes = (wl.BACKEND, wl.ANY_FRONTEND)
        yield wl.Kill(what=draw.choice(processes))
        yield wl.Restart(what=draw.choice(processes))
        yield wl.Pause(what=draw.choice(processes), for_s=for_s)
        yield wl.LinkFault(how=draw.choice(LINK_FAULTS), for_s=for_s)
        yield wl.SlowDisk(for_s=for_s)

    async def _act(self) -> None:
        spec = self._spec
        match spec:
            case wl.Kill():
                what = await self._which(spec.what)
                self._mark(f"kill {what}")
                await self._stage.kill(what)
            case wl.Restart():
                what = await self._which(spec.what)
                self._mark(f"restart {what}")
                await self._stage.restart(what)
            case wl.Pause():
                what = await self._which(spec.what)
                self._mark(f"pause {what}", spec.for_s)
                await self._stage.pause(what, spec.for_s)
            case wl.LinkFault():
                await self._link(spec)
            case wl.SlowDisk():
                self._mark(f"disk slower by {spec.delay_s * 1_000:g} ms", spec.for_s)
                await self._stage.set_disk_delay(spec.delay_s)
                await asyncio.sleep(spec.for_s)
                await self._stage.set_disk_delay(0.0)
            case _:
                assert_never(spec)

    async def _link(self, spec: wl.LinkFault) -> None:
        what = await self._which(spec.what)
        self._mark(f"link of {what}: {spec.how}", spec.for_s)
        await self._stage.set_link(what, LINK_STATES[spec.how], spec.delay_s)
        await asyncio.sleep(spec.for_s)
        await self._stage.set_link(what, LinkState.OPEN)

    async def _which(self, what: str) -> str:
        """Resolve `frontend` to a running one, preferably with sessions: the loss of an idle one tests nothing."""
        if what != wl.ANY_FRONTEND:
            return what
        up = [name for name in self._stage.frontends if self._stage.is_up(name)]
        busy = await self._busy()
        return self._draw.choice([name for name in up if name in busy] or up or list(self._stage.frontends))

    async def _busy(self) -> set[str]:
        """Frontends with sessions; none where the backend does not answer."""
        info = None if self._stage.hub is None else await answer_or_none(calls(self._stage.hub).getinfo())
        return {status["id"] for status in info["frontends"] if status["sessions"]} if info else set()


@registry.workload
class PeerOfflineRunner(RepeatingRunner[wl.PeerOffline]):
    """Runs one `peer_offline` entry."""

    chance = "who is offline"
    capability = Capability.CHAIN

    @staticmethod
    def errors(workload: wl.PeerOffline, scenario: Scenario) -> FieldErrors:
        yield from rules.simulated_group(workload.group, scenario)

    async def _act(self) -> None:
        context, for_s = self._context, self._spec.for_s
        node = self._draw.choice(context.whole(self._spec.group))
        self._mark(f"{node.name} is offline", for_s)
        await node.call("fall_silent")
        await asyncio.sleep(for_s)
        await node.call("speak_again")


@registry.workload
class RollingRestartRunner(WorkloadRunner[wl.RollingRestart]):
    """Restarts one process after another, each once the last is back, as an upgrade does."""

    ends_sessions = True

    @staticmethod
    def drawn(draw: random.Random, scenario: Scenario, for_s: float) -> Iterator[wl.RollingRestart]:
        yield wl.RollingRestart(pause_s=0.1)

    async def run(self) -> None:
        stage = self._stage
        await self._context.clock.until(self._spec.start_s)
        for what in (*stage.frontends, *((wl.BACKEND,) if self._spec.backend else ())):
            self._mark(f"restart {what}")
            await stage.restart(what)
            await self._back(what)
            await asyncio.sleep(self._spec.pause_s)

    async def _back(self, what: str) -> None:
        async def is_up() -> bool:
            return self._stage.is_up(what)

        await wait_until(is_up, BACK_TIMEOUT_S, f"{what} back")


@registry.workload
class TorFaultRunner(RepeatingRunner[wl.TorFault]):
    """Runs one entry that disturbs tor or lntor's control connection, once or repeatedly."""

    capability = Capability.TOR
    ends_sessions = True

    @staticmethod
    def errors(workload: wl.TorFault, scenario: Scenario) -> FieldErrors:
        if scenario.topology.cluster.tor is None:
            yield "run", "there is no tor; topology.cluster.tor: {} makes an onion service"

    async def _act(self) -> None:
        spec, onion = self._spec, onion_of(self._stage)
        match spec:
            case wl.TorRestart():
                self._mark("restart tor")
                await onion.restart()
            case wl.TorKill():
                self._mark("kill tor", spec.for_s)
                await onion.kill(spec.for_s)
            case wl.TorControlCut():
                self._mark("control connection of lntor cut", spec.for_s)
                await onion.cut_control(spec.for_s)
            case wl.TorCircuits():
                self._mark("circuits of onion clients closed")
                await onion.close_circuits()
            case _:
                assert_never(spec)


def _exposed(workload: wl.Kill | wl.Restart | wl.Pause, scenario: Scenario) -> tuple[str, ...]:
    """The processes that this fault can target."""
    topology = scenario.topology
    backends = (wl.BACKEND, wl.STANDBY) if topology.cluster.standby else (wl.BACKEND,)
    peers = killable_peers(topology, scenario.modes if isinstance(workload, wl.Kill) else ())
    return (wl.ANY_FRONTEND, *backends, *frontends(scenario), *other_processes(topology), *peers)
