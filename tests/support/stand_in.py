"""A target with a known service rate and a known stall, under the real load generator, on virtual time."""

import asyncio
import itertools
import random
from types import SimpleNamespace

from lnsim.metrics.recorder import MetricsRecorder
from lnsim.report.result import RunResult
from lnsim.run.caveats import caveats
from lnsim.run.checks.ledger import ExpectedBalances
from lnsim.run.context import RunContext, WorkloadTasks
from lnsim.run.derived_metrics import PaymentRateSampler
from lnsim.run.expectations import ExpectationChecker
from lnsim.run.script import ScriptRunner
from lnsim.run.timing import ScenarioClock
from lnsim.run.workloads.payments import PaymentsWorkloadRunner
from lnsim.scenario.check import check
from lnsim.scenario.model import ChannelsSpec, PeersSpec, Scenario, Topology
from lnsim.scenario.workloads import Payments
from lnsim.stages.world.loop import run

NAMES = ("shops1", "shops2")


class Server:
    """Serves one payment at a time, in order. During `stall`, from and until, it answers no call."""

    def __init__(self, per_s, stall=(0, 0)):
        self.clock = None
        self._service_s = 1 / per_s
        self._stall = stall
        self._free_s = 0.0
        self._hashes = itertools.count()

    async def call(self, name, **_arguments):
        if name == "paymentdetails":
            return [{"attempts": []}]
        done_s = self.clock.now_s() if name == "invoice" else max(self.clock.now_s(), self._free_s)
        if self._stall[0] <= done_s < self._stall[1]:
            done_s = self._stall[1]
        if name != "invoice":
            done_s = self._free_s = done_s + self._service_s
        await self.clock.until(done_s)
        return {
            "status": "settled",
            "payment_hash": str(next(self._hashes)),
            "fee_msat": 7,
            "bolt11": "lnbcrt",
        }


def paying(**fields):
    return Payments(
        **{"payers": ("shops",), "payees": ("shops",), "arrivals": "fixed", "keysend": 1, **fields}
    )


def scenario_of(*workloads, **fields):
    topology = Topology(peers={"shops": PeersSpec(count=len(NAMES), channels=ChannelsSpec())})
    scenario = Scenario(topology=topology, workloads=workloads, **fields)
    check(scenario)
    return scenario


def measure(server, scenario, drain_s=90, log=None):
    return run(_measure(server, scenario, drain_s, log))


async def _measure(server, scenario, drain_s, log):
    clock = server.clock = ScenarioClock()
    recorder = MetricsRecorder(clock.now_s)
    shops = SimpleNamespace(nodes=[SimpleNamespace(name=name) for name in NAMES])
    stage = SimpleNamespace(
        scenario=scenario, recorder=recorder, groups={"shops": shops}, random=random.Random
    )
    ledger = ExpectedBalances(dict.fromkeys(NAMES, server), {name: name for name in NAMES})
    context = RunContext(stage, ledger, clock, PaymentRateSampler(recorder, clock), WorkloadTasks(), log)
    judge = ExpectationChecker(scenario, recorder)
    judge.begin()
    sampling = asyncio.create_task(context.rates.run())
    workloads = (
        (PaymentsWorkloadRunner if isinstance(spec, Payments) else ScriptRunner)(context, spec, number).run()
        for number, spec in enumerate(scenario.workloads)
    )
    await asyncio.gather(clock.until(scenario.duration_s), *workloads)
    await context.background.drain(drain_s)
    sampling.cancel()
    await asyncio.gather(sampling, return_exceptions=True)
    expectations = judge.checks(scenario.duration_s)
    metrics, series = recorder.metrics(), recorder.series()
    return RunResult(
        **dict.fromkeys(("name", "claim", "mode", "command", "started"), ""),
        seed=0,
        duration_s=scenario.duration_s,
        wall_s=0.0,
        metrics=metrics,
        series=series,
        expectations=expectations,
        warnings=list(caveats(scenario, metrics, series)),
    )
