"""Faults between the hosts of the hub's cluster, and the invariant that payments resume while one backend can serve."""

import asyncio
import random
from collections.abc import Iterator
from contextlib import AbstractContextManager, suppress
from itertools import filterfalse
from typing import assert_never

import msgspec
from msgspec.structs import replace

from lnsim.process.api_client import CallFailed, calls
from lnsim.run.checks.afterwards import AMOUNT_MSAT, SPARE, pay
from lnsim.run.checks.liveness import simulated_peers
from lnsim.run.context import RepeatingRunner
from lnsim.run.host import host_of
from lnsim.scenario import registry, rules
from lnsim.scenario import workloads as wl
from lnsim.scenario.check import frontends
from lnsim.scenario.model import FieldErrors, Scenario
from lnsim.scenario.rules import Capability
from lnsim.scenario.stage import chain_of
from node.config.model import BackendConfig

RESUMES = "payments resume while one backend can serve"
RESUME_S = 60.0  # and one lease
PROBE_S = 5.0


@registry.workload
class ClusterFaultRunner(RepeatingRunner[wl.ClusterFault]):
    """Runs one `partition`, `host_loss`, `disk_hang` or `database_failover` entry."""

    _served_s = 0.0  # when the hub last served, or had an excuse
    _failure = ""
    capability = Capability.SIMULATION
    ends_sessions = True

    @staticmethod
    def errors(workload: wl.ClusterFault, scenario: Scenario) -> FieldErrors:
        has_standby = scenario.topology.cluster.standby
        backends = (wl.BACKEND, wl.STANDBY) if has_standby else (wl.BACKEND,)
        fronts = (wl.ANY_FRONTEND, *frontends(scenario))
        match workload:
            case wl.Partition():
                yield from _partition_errors(
                    workload, (*backends, wl.ALL_BACKENDS), (*fronts, wl.ALL_FRONTENDS)
                )
            case wl.HostLoss():
                yield from rules.process(workload.what, (*backends, *fronts))
            case wl.DiskHang():
                yield from rules.process(workload.what, backends)
            case wl.DatabaseFailover() if not has_standby:
                yield "run", "SQLite has no replica; set topology.cluster.standby: true"

    @staticmethod
    def drawn(draw: random.Random, scenario: Scenario, for_s: float) -> Iterator[wl.ClusterFault]:
        one, other = draw.sample((wl.ALL_FRONTENDS, draw.choice((wl.BACKEND, wl.BACKEND, wl.PEERS))), 2)
        server = draw.choice((wl.BITCOIND, wl.DATABASE)) if scenario.topology.cluster.standby else wl.BITCOIND
        ways = (
            wl.Partition(between=(one, other), one_way=draw.random() < 0.5),
            wl.Partition(between=(one, other), how="reset", one_way=True),
            wl.Partition(between=(one, other), how="throttle", bytes_per_s=draw.choice((2_000, 20_000))),
            wl.Partition(between=(wl.BACKEND, server), how=draw.choice(("drop", "reject"))),
        )
        yield replace(draw.choice(ways), for_s=for_s)
        yield wl.HostLoss(what=draw.choice((wl.BACKEND, wl.ANY_FRONTEND)), for_s=for_s)
        yield wl.DiskHang(for_s=for_s)
        yield wl.DatabaseFailover(for_s=for_s)

    async def _act(self) -> None:
        spec, faults = self._spec, host_of(self._stage).cluster
        match spec:
            case wl.Partition():
                ones, others = map(self._hosts, spec.between)
                fault = faults.partition(
                    ones, others, spec.how, one_way=spec.one_way, bytes_per_s=spec.bytes_per_s or 0
                )
                text = f"{(' to ' if spec.one_way else ' and ').join(spec.between)}: {spec.how}"
                await self._last(text, fault, spec.for_s)
            case wl.HostLoss():
                (name,) = self._hosts(spec.what)
                await self._last(f"host of {name} is lost", faults.host_lost(name), spec.for_s)
            case wl.DiskHang():
                (name,) = self._hosts(spec.what)
                await self._last(f"disk of {name} hangs", faults.disk_hung(name), spec.for_s)
            case wl.DatabaseFailover():
                for text, how in (
                    ("the primary database is lost", "drop"),
                    ("its replica is promoted", "reject"),
                ):
                    fault = faults.partition(faults.hosts(wl.ALL_BACKENDS), [wl.DATABASE], how)
                    await self._last(text, fault, spec.for_s / 2)
            case _:
                assert_never(spec)

    def _hosts(self, role: str) -> list[str]:
        chosen = self._draw.choice(self._stage.frontends) if role == wl.ANY_FRONTEND else role
        return host_of(self._stage).cluster.hosts(chosen)

    async def _last(self, text: str, fault: AbstractContextManager[None], for_s: float) -> None:
        faults, settings = host_of(self._stage).cluster, self._stage.scenario.topology.cluster.backend
        limit_s = RESUME_S + msgspec.convert(settings, BackendConfig).lease_s
        self._mark(text, for_s)
        faults.lasting += 1
        with fault, suppress(TimeoutError):
            async with asyncio.timeout(for_s):
                if for_s > limit_s:
                    await self._expect_payments(text, limit_s)
                await asyncio.Future()
        faults.lasting -= 1

    async def _expect_payments(self, fault: str, limit_s: float) -> None:
        """Returns at a violation. A probe that hangs does not hold up the next."""
        clock, height = self._context.clock, await chain_of(self._stage).mine(1)
        self._served_s, self._failure = clock.now_s(), "no answer"
        while clock.now_s() < self._served_s + limit_s:
            if self._is_excused() or not (pairs := await self._pairs()):
                self._served_s = clock.now_s()
            else:
                self._context.background.begin(self._probe(*self._draw.choice(pairs), height), "probe")
            await asyncio.sleep(PROBE_S)
        self._ledger.violations.setdefault(RESUMES, []).append(
            f"{wl.HUB}: {fault}, and though one backend could serve, none has for {limit_s:g} s: {self._failure}"
        )

    def _is_excused(self) -> bool:
        """Whether no backend can serve, or a fault of another kind may keep it from that."""
        faults, since_s = host_of(self._stage).cluster, self._context.clock.now_s() - PROBE_S
        recent = (mark for mark in self._recorder.marks if (mark.until_s or mark.at_s) > since_s)
        return not faults.can_serve or sum(mark.kind == "fault" for mark in recent) > faults.lasting

    async def _pairs(self) -> list[tuple[str, str]]:
        """Payers and payees, by the peers' own balances: the hub may not answer."""
        pairs = []
        for name in filterfalse(host_of(self._stage).cluster.is_cut_off, simulated_peers(self._stage)):
            with suppress(CallFailed):
                for end in await calls(self._context.node(name)).channels(node_id=self._stage.hub_id):
                    msat, pair = max(
                        (end["local_msat"], (name, wl.HUB)), (end["remote_msat"], (wl.HUB, name))
                    )
                    if end["phase"] == "normal" and msat > SPARE * AMOUNT_MSAT:
                        pairs.append(pair)
        return pairs

    async def _probe(self, payer: str, payee: str, height: int) -> None:
        """A leader without a bitcoind still pays for a while, so it must also have seen the block at `height`."""
        try:
            if (await calls(self._context.node(wl.HUB)).getinfo())["block_height"] < height:
                failure = f"the leader lacks block {height}"
            else:
                failure = await pay(self._ledger, payer, payee)
        except CallFailed as error:
            self._ledger.unknown(payer)
            failure = str(error)
        if failure:
            self._failure = failure
        else:
            self._served_s = self._context.clock.now_s()
            self._ledger.violations.setdefault(RESUMES, [])


def _partition_errors(
    workload: wl.Partition, backends: tuple[str, ...], fronts: tuple[str, ...]
) -> FieldErrors:
    servers = (wl.DATABASE, wl.BITCOIND) if wl.STANDBY in backends else (wl.BITCOIND,)
    roles = set(workload.between)
    for role in workload.between:
        yield from rules.one_of("between", role, (*backends, *fronts, *servers, wl.PEERS))
    yield from rules.one_of("how", workload.how, ("drop", "reject", "reset", "throttle"))
    if not any(
        roles & {*ones} and roles & {*others}
        for ones, others in ((backends, fronts + servers), (fronts, (wl.PEERS,)))
    ):
        yield (
            "between",
            f"{' and '.join(workload.between)} have no connection; name a backend and a frontend or a server, or a frontend and peers",
        )
    if roles & {*servers} and (workload.one_way or workload.how not in ("drop", "reject")):
        yield "how", "a server's connections are simulated call by call; use drop or reject, without one_way"
    if workload.one_way and workload.how == "reject":
        yield "one_way", "both ends see a reject; use drop or reset"
    if (workload.how == "throttle") != (workload.bytes_per_s is not None):
        yield "bytes_per_s", "goes with how: throttle; set both or neither"
