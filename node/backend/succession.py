"""Compares the leader's fitness with its standbys', and hands over to one that serves better (decision 99)."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from node.backend.chain.bitcoind.chain_client import ChainClient
from node.backend.chain.chain_probe import ChainProbe
from node.backend.members.membership import ClusterMembership
from node.backend.peers.switchboard import Switchboard
from node.backend.settings import NodeSettings
from node.backend.store.store import Store, StoreUnavailable
from node.backend.store.tables import META
from node.config.fitness import Fitness
from node.config.stored import SUCCESSOR, SettingsCodec, Successor
from node.errors import DoesNotExist, Refused
from node.link.messages import STANDBYS
from node.runtime import logs
from node.runtime.background_write import BackgroundWrite
from node.runtime.diagnosis.disk import stalled_disk
from node.runtime.diagnosis.host import HostMonitor
from node.runtime.runtime import Runtime

POLL_S = 1.0
PATIENCE_POLLS = 5  # in a row at which the same standby is fitter
NEW_PROBES = 2  # of its bitcoind meanwhile: the first may have begun before a fault that both share
# Handovers that follow each other within the window double the patience, after the free ones.
FLAP_WINDOW_S, FREE_HANDOVERS, MAX_DOUBLINGS = 600.0, 2, 6
FRESH_S = 3.5  # a standby reports every second or two
REPORT_POLL_S = 0.1
RECOVERY_S = 35.0  # beyond its poll interval, for the watcher to notice that bitcoind answers again
MAX_TICK_S = 10.0

log = logs.get("leadership")


class Succession:
    def __init__(
        self,
        runtime: Runtime,
        store: Store,
        settings: NodeSettings,
        switchboard: Switchboard,
        membership: ClusterMembership,
        client: ChainClient,
        seed: bytes,
        chain_failure: Callable[[], str],
        host: Callable[[], HostMonitor],
    ) -> None:
        self._runtime = runtime
        self._store = store
        self._settings = settings
        self._links = switchboard.links
        self._membership = membership
        self._codec = SettingsCodec(seed)
        self._chain_failure = chain_failure
        self._host = host
        self._last = self._codec.decode(store.meta(SUCCESSOR), Successor)
        self._ticked_s: float | None = None
        self._failing_s = 0.0  # for which we cannot follow a bitcoind that passes the probe
        self.probe = ChainProbe([client], lambda: settings.in_force)
        self.watermark_write = BackgroundWrite(runtime, "watermark")
        self.handed_over = asyncio.Event()  # the process then stops this backend, and stands by

    def note_tick(self) -> None:
        """Only a finished tick of the timers feeds the lease and the watchdog."""
        self._ticked_s = asyncio.get_running_loop().time()
        self._store.note_progress()

    @property
    def is_ticking(self) -> bool:
        return self._ticked_s is None or asyncio.get_running_loop().time() - self._ticked_s < MAX_TICK_S

    @property
    def fitness(self) -> Fitness:
        recovery_s = RECOVERY_S + self._settings.in_force.bitcoind.poll_interval_s
        return Fitness(
            chain=self.probe.problem or (self._chain_failure() if self._failing_s > recovery_s else ""),
            timers="" if self.is_ticking else "its timers have stopped",
            disk=self._host().disk_fault or stalled_disk(self.watermark_write.waiting_s),
            height=self.probe.height,
            frontends=None if self._ticked_s is None else tuple(self._links),
        )

    def fitness_of(self, name: str) -> Fitness | None:
        """A standby's last word. None if it has not said any, as one of 0.5.0."""
        fitness = self._settings.standbys[name].report.fitness
        if fitness is None or fitness.frontends is None:
            return fitness
        if any(STANDBYS not in link.capabilities for link in self._links.values()):
            return replace(fitness, frontends=None)
        return replace(
            fitness, frontends=tuple(each for each in fitness.frontends if not self._is_removed(each))
        )

    def _is_removed(self, name: str) -> bool:
        row = self._membership.registry.rows.get(name)
        return row is not None and bool(row.removed_s)

    def problems(self, name: str) -> list[str]:
        """Why this backend cannot serve, or could not."""
        if name == self._settings.name:
            return list(filter(None, self.fitness.problems(self.fitness)))
        fitness, report = self.fitness_of(name), self._settings.standbys[name].report
        return list(filter(None, (report.start_error, *(fitness.problems(self.fitness) if fitness else ()))))

    def objection(self, name: str) -> str:
        """Why the node would be worse off if this standby led."""
        if not self._settings.is_up(name) or self._is_removed(name):
            return "it does not report to the database"
        fitness, report = self.fitness_of(name), self._settings.standbys[name].report
        return report.start_error or (fitness.worse_than(self.fitness) if fitness else "")

    async def run(self) -> None:
        """From before the start, which may wait for bitcoind for ever."""
        last, polls, first_probe = None, 0, 0
        while not self.handed_over.is_set():
            await asyncio.sleep(POLL_S)
            is_failing = self._chain_failure() and not self.probe.problem
            self._failing_s = self._failing_s + POLL_S if is_failing else 0.0
            fitter = None
            with suppress(StoreUnavailable):
                await self._settings.read_reports(max_age_s=POLL_S / 2)
                fitter = self._fitter_standby()
            if fitter is None:
                last = None
                continue
            (name, theirs), ours = fitter, self.fitness
            # A bitcoind that is behind gets more time with each block that it catches up.
            if (state := (name, ours.height if ours.is_behind(theirs) else 0)) != last:
                last, polls, first_probe = state, 0, theirs.probes
            polls, recent = polls + 1, self._recent_handovers()
            patience = PATIENCE_POLLS << min(max(0, recent - FREE_HANDOVERS), MAX_DOUBLINGS)
            if polls >= patience and abs(theirs.probes - first_probe) >= NEW_PROBES:
                with suppress(StoreUnavailable):
                    await self._hand_over(name, ours.worse_than(theirs), recent + 1)

    def _recent_handovers(self) -> int:
        last = self._last
        return last.count if last and abs(self._runtime.now() - last.at_s) < FLAP_WINDOW_S else 0

    def _fitter_standby(self) -> tuple[str, Fitness] | None:
        """The fittest one, if it is fitter than we are."""
        found, best = None, self.fitness
        for name in self._heard_since(self._runtime.monotonic() - FRESH_S) if self.probe.count else ():
            if (fitness := self.fitness_of(name)) and best.worse_than(fitness) and not self.objection(name):
                found, best = (name, fitness), fitness
        return found

    def _heard_since(self, since_s: float) -> list[str]:
        return sorted(name for name, standby in self._settings.standbys.items() if standby.heard_s > since_s)

    async def switch_over(self, to: str, *, is_forced: bool) -> str:
        """Hand over to this standby, or to any that is as fit. Returns its name. Raises Refused."""
        await self._settings.read_reports()
        names, asked_s = sorted(self._settings.standbys), self._runtime.monotonic()
        if not names:
            raise Refused("there is no standby; add one with `lnnode token --role standby`")
        if to and to not in names:
            raise DoesNotExist(f"to: {to!r:.80} is no standby; name one of {', '.join(names)}")
        reasons = dict.fromkeys([to] if to else names, "it does not report to the database")
        while self._runtime.monotonic() < asked_s + 2 * FRESH_S:  # only a new report shows that it still runs
            await asyncio.sleep(REPORT_POLL_S)
            await self._settings.read_reports()
            for name in filter(reasons.__contains__, self._heard_since(asked_s)):
                reasons[name] = self.objection(name) or (
                    "" if self.fitness_of(name) else "it has not reported its fitness"
                )
                if is_forced or not reasons[name]:
                    await self._hand_over(name, "switchover", 0)
                    return name
        why = "; ".join(f"{name}: {reason}" for name, reason in reasons.items())
        raise Refused(f"no standby is fit to lead ({why}); fix that, or use --force for one that runs")

    async def _hand_over(self, name: str, why: str, count: int) -> None:
        """Not through the journal, which does not run before the start."""
        sealed = self._codec.encode(Successor(name, self._store.epoch, self._runtime.now(), count))
        await self._runtime.run_blocking(
            "store", partial(self._store.commit, [(META.put, [(SUCCESSOR, sealed)])])
        )
        log.warning("handing_over", to=name, why=why)
        self.handed_over.set()
