"""The measurements of a soak test: what the node holds and what its calls cost, and how much these grow."""

from collections.abc import Awaitable, Callable, Iterator, Mapping
from functools import partial
from statistics import median
from typing import Any

from lnsim.metrics.recorder import TimeSeries
from lnsim.metrics.trend import line, second_half
from lnsim.process.api_client import CallFailed
from lnsim.report.quantity import format_metric
from lnsim.run.checks.afterwards import pay
from lnsim.run.context import RunContext, WorkloadRunner
from lnsim.run.timing import repeat
from lnsim.scenario import registry, rules
from lnsim.scenario import workloads as wl
from lnsim.scenario.metrics import (
    CALL_COST,
    CONTAINER,
    DATABASE_BYTES,
    GROWTH,
    PER_PAYMENT,
    SOAK,
    TIMED_READS,
    WORST_CALL,
    WORST_CONTAINER,
)
from lnsim.scenario.model import FieldErrors, Scenario
from lnsim.scenario.rules import Capability
from lnsim.scenario.scopes import ALL, WARMUP
from lnsim.scenario.workloads import HUB, Growth

PAYMENTS = "payments"  # settled so far
REFERENCE = "reference_cost"
EXPIRY_S = 60  # of the invoices that nobody pays

Call = Callable[[], Awaitable[Any]]


@registry.workload
class GrowthRunner(WorkloadRunner[Growth]):
    """Runs one `growth` entry."""

    counters = (f"{SOAK}failed",)
    capability = Capability.REPORT
    ends_sessions = True

    @staticmethod
    def errors(workload: Growth, scenario: Scenario) -> FieldErrors:
        yield from rules.group(workload.group, scenario, light=False)
        if scenario.topology.peers[workload.group].count < 2:
            yield "group", f"{workload.group} has one peer, and a forward needs two; raise its count"
        if sum(isinstance(each, wl.Growth) for each in scenario.workloads) > 1:
            yield "run", "at most one growth in a scenario"

    def __init__(self, context: RunContext, spec: Growth, number: int) -> None:
        super().__init__(context, spec, number)
        self._hub = context.node(HUB)
        self._settled = 0  # of its own payments

    async def run(self) -> None:
        spec, context = self._spec, self._context
        await repeat(context.clock, spec.start_s, spec.every_s, context.end_s(spec), self._sample)
        figures = growth(self._recorder.series())
        for name, value in figures.items():
            self._recorder.put(name, value)
        for prefix in (CALL_COST, CONTAINER):
            grown = {name: value for name, value in figures.items() if name.startswith(GROWTH + prefix)}
            if (worst := max(grown, key=grown.__getitem__, default="")) and grown[worst] > 0:
                self._mark(f"grew most: {worst}, by {format_metric(worst, grown[worst])}", kind="info")

    async def _sample(self) -> None:
        try:
            async with self._context.exclusive:
                found = {**await self._stage.footprint(), PAYMENTS: self._payments(), **await self._costs()}
        except CallFailed as error:
            self._recorder.count(f"{SOAK}failed")
            self._recorder.fail(f"growth: {error}")
            return
        self._recorder.count(f"{SOAK}samples")
        for name, value in found.items():
            self._recorder.sample(SOAK + name, value)

    def _payments(self) -> float:
        others = sum(self._recorder.counter(f"{scope}payments.settled") for scope in (ALL, WARMUP))
        return self._settled + others

    async def _costs(self) -> dict[str, float]:
        """The cost of each call, as a multiple of decoding an invoice: a busy machine slows both alike."""
        invoice = partial(self._hub.call, "invoice", amount_msat=1_000, description="soak", expiry_s=EXPIRY_S)
        reference = partial(self._hub.call, "decode", bolt11=(await invoice())["bolt11"])
        first, second = self._context.names([self._spec.group])[:2]
        calls: dict[str, Call] = {
            **{name: partial(self._hub.call, name, **given) for name, given in TIMED_READS.items()},
            "invoice": invoice,
            "pay": partial(self._there_and_back, HUB, first),
            "forward": partial(self._there_and_back, first, second),
        }
        references, costs = list[float](), {name: list[float]() for name in calls}
        for _ in range(self._spec.repeats):
            for name, call in calls.items():
                references.append(await self._stage.cost_of(reference))
                costs[name].append(await self._stage.cost_of(call))
        if not (unit := median(references)):
            raise CallFailed("the backend's CPU time is not known exactly enough on this system")
        return {REFERENCE: unit} | {CALL_COST + name: median(each) / unit for name, each in costs.items()}

    async def _there_and_back(self, one: str, other: str) -> None:
        for payer, payee in ((one, other), (other, one)):
            if reason := await pay(self._ledger, payer, payee):
                raise CallFailed(reason)
            self._settled += 1


def growth(series: Mapping[str, TimeSeries]) -> dict[str, float]:
    """The growth.* metrics of a run's soak.* series. One that has too few samples is left out."""
    own = {name.removeprefix(SOAK): each for name, each in series.items() if name.startswith(SOAK)}
    found = dict(_figures(own))
    for prefix, worst in ((CALL_COST, WORST_CALL), (CONTAINER, WORST_CONTAINER)):
        if values := [value for name, value in found.items() if name.startswith(prefix)]:
            found[worst] = max(values)
    return {
        GROWTH + name: value for name, value in found.items() if value > 0 or not name.startswith(CONTAINER)
    }


def _figures(series: Mapping[str, TimeSeries]) -> Iterator[tuple[str, float]]:
    for name, each in series.items():
        if name.startswith(CALL_COST):
            if ends := line(each):  # no cache makes a call dearer, so all samples count
                yield f"{name}_share", (ends[1] - ends[0]) / max(ends[0], min(each.values))
        elif name == DATABASE_BYTES:
            sizes, counts = line(each), line(series[PAYMENTS])
            if sizes and counts and counts[1] > counts[0]:
                yield PER_PAYMENT, (sizes[1] - sizes[0]) / (counts[1] - counts[0])
        elif name not in (PAYMENTS, REFERENCE) and (ends := line(second_half(each))):
            yield name, ends[1] - ends[0]
