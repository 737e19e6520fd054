"""The payments workload: random payments from the seed, at a rate or by a number of users."""

import asyncio
import math
import random
from collections import Counter
from collections.abc import AsyncIterator, Iterator, Mapping

from msgspec.structs import replace

from lnsim.run.context import RunContext, WorkloadRunner
from lnsim.run.payment_runner import BLINDED_OFFER, OFFER, PaymentRunner, PlannedPayment
from lnsim.run.timing import RateRamp, at_intervals, ramped, ramped_arrivals
from lnsim.run.workloads.capacities import capacities_msat, lognormal_msat
from lnsim.scenario import registry, rules
from lnsim.scenario import workloads as wl
from lnsim.scenario.foreign import SAT, leaves, rounded_msat
from lnsim.scenario.model import FieldErrors, Scenario
from lnsim.scenario.rules import Capability
from lnsim.scenario.scopes import end_s, timed
from lnsim.scenario.workloads import HUB, Payments

AMOUNTS = ("log", "uniform", "lognormal")
ARRIVALS = ("poisson", "fixed", "interval")
PAIRS = ("uniform", "capacity")
EVENING_SHARE = 0.5  # of payments that go from the richer to the poorer: balances swing, and never run out
RETRY_S = 0.5  # for a user whose node is down


class PaymentGenerator:
    """An endless sequence of payments, the same for the same seed and nodes."""

    def __init__(
        self,
        spec: Payments,
        payers: list[str],
        payees: list[str],
        draw: random.Random,
        leaves: frozenset[str] = frozenset(),
    ) -> None:
        """`leaves` pay and are paid by invoices, and ask for whole satoshis."""
        self._leaves = leaves
        self._spec = spec
        self._payers = payers
        self._payees = payees
        self._draw = draw
        self._balance: Counter[str] = Counter()
        self.capacities_msat: Mapping[str, int] = {}  # with `pairs: capacity`, of the nodes that take part

    def next(self) -> PlannedPayment:
        payer, payee = self._weighted_pair() if self.capacities_msat else self._pair()
        amount_msat = self._amount_msat(payer, payee)
        if payee in self._leaves:
            amount_msat = min(rounded_msat(amount_msat), self._spec.amount_msat[1] // SAT * SAT)
        self._balance[payer] -= amount_msat
        self._balance[payee] += amount_msat
        kind = self._kind()
        if kind == "keysend" and self._leaves & {payer, payee}:
            kind = "invoice"
        return PlannedPayment(payer, payee, amount_msat, kind)

    def _pair(self) -> tuple[str, str]:
        draw = self._draw
        payer = draw.choice(self._payers)
        payee = draw.choice([name for name in self._payees if name != payer] or self._payees)
        could_swap = payer in self._payees and payee in self._payers
        if could_swap and draw.random() < EVENING_SHARE and self._richness(payer) < self._richness(payee):
            payer, payee = payee, payer
        return payer, payee

    def _weighted_pair(self) -> tuple[str, str]:
        def one_of(names: list[str]) -> str:
            return self._draw.choices(names, [self.capacities_msat.get(name, 0) for name in names])[0]

        payees = [name for name in self._payees if name in self.capacities_msat]
        payer = one_of([name for name in self._payers if [name] != payees])
        return payer, one_of([name for name in payees if name != payer])

    def _amount_msat(self, payer: str, payee: str) -> int:
        low, high = self._spec.amount_msat
        if self._spec.amounts == "lognormal":
            smaller_msat = min(self.capacities_msat[payer], self.capacities_msat[payee])
            return lognormal_msat(low, smaller_msat, self._draw)
        if self._spec.amounts == "uniform":
            return self._draw.randint(low, high)
        return round(math.exp(self._draw.uniform(math.log(low), math.log(high))))

    def _kind(self) -> str:
        share = self._draw.random()
        if share < self._spec.keysend:
            return "keysend"
        if share >= 1 - self._spec.offers:
            return BLINDED_OFFER if self._draw.random() < self._spec.blinded else OFFER
        return "multipart" if share < self._spec.keysend + self._spec.multipart else "invoice"

    def _richness(self, name: str) -> int:
        """A node's net receipts so far. The hub, which has all the channels, counts as 0."""
        return 0 if name == HUB else self._balance[name]


@registry.workload
class PaymentsWorkloadRunner(WorkloadRunner[Payments]):
    """Runs one `payments` entry of a scenario."""

    chance = "who pays whom"
    capability = Capability.CHAIN

    @staticmethod
    def errors(workload: Payments, scenario: Scenario) -> FieldErrors:
        yield from rules.ends(workload, scenario)
        if workload.stages:
            yield from _stage_errors(workload, scenario)
        elif (workload.rate_per_s is None) == (workload.users is None):
            yield "rate_per_s", "either rate_per_s or users"
        yield from rules.one_of("arrivals", workload.arrivals, ARRIVALS)
        if workload.users is not None and workload.arrivals != "poisson":
            yield (
                "arrivals",
                "users pay as soon as their last payment ends; use rate_per_s, or leave arrivals out",
            )
        if workload.amounts not in AMOUNTS:
            yield "amounts", f"one of {', '.join(AMOUNTS)}"
        yield from _distribution_errors(workload)
        if workload.keysend + workload.multipart > 1:
            yield "multipart", "keysend and multipart together are at most 1: MPP payments need invoices"
        if workload.offers:
            yield from _offer_errors(workload, scenario)
        if workload.prepared and (workload.multipart or wl.HUB in (*workload.payers, *workload.payees)):
            yield "prepared", f"for payments between peers in one part: without {wl.HUB} and multipart"
        if workload.prepared:
            yield from rules.simulated("prepared", (*workload.payers, *workload.payees), scenario)
        for name in workload.payers if workload.multipart else ():
            spec = scenario.topology.peers.get(name)
            if spec is not None and spec.channels is not None and spec.channels.each < 2:
                yield (
                    "multipart",
                    f"payers with two channels or more; topology.peers.{name}.channels.each is 1",
                )

    @staticmethod
    def milder(workload: Payments) -> Iterator[Payments]:
        if workload.rate_per_s is not None and workload.rate_per_s > 0.5:
            yield replace(workload, rate_per_s=workload.rate_per_s / 2)
        if workload.multipart:
            yield replace(workload, multipart=0.0)
        if workload.offers:
            yield replace(workload, offers=0.0)

    def __init__(self, context: RunContext, spec: Payments, number: int) -> None:
        super().__init__(context, spec, number)
        payers, payees = context.names(spec.payers), context.names(spec.payees)
        self._plan = PaymentGenerator(
            spec, payers, payees, self._draw, leaves(context.stage.scenario.topology)
        )
        self._when = context.draw(number, "when")
        self._offered = 0
        stages = {f"{stage.name}.": window for stage, window in timed(spec) if stage.name}
        self._cashier = PaymentRunner(context, spec.name, spec.timeout_s, stages)
        if spec.offers:
            self._cashier.report_offer_count()

    async def run(self, invoices: dict[str, str] | None = None) -> None:
        """`invoices`: by payee, where payments were prepared for these already."""
        context, spec = self._context, self._spec
        if spec.prepared:
            await self._cashier.prepare(context.names(spec.payees), invoices)
        if spec.pairs == "capacity":
            self._plan.capacities_msat = await capacities_msat(context, spec)
        await context.clock.until(spec.start_s)
        end_s = context.end_s(spec)
        if spec.users is not None:
            await self._users(spec.users, end_s)
        else:
            await self._at_a_rate(end_s)
        if spec.count is not None and self._offered < spec.count:
            context.stage.recorder.count("payments.short_of_count", spec.count - self._offered)

    def _arrivals(self, end_s: float) -> AsyncIterator[float]:
        clock, spec, rate_per_s = self._context.clock, self._spec, self._spec.rate_per_s or 0.0
        if spec.arrivals == "interval":
            return at_intervals(
                clock,
                spec.start_s,
                end_s,
                1 / rate_per_s,
                self._when,
                jitter=spec.jitter,
                wait_first=spec.wait_first,
            )
        slopes = self._slopes() if spec.stages else ramped(rate_per_s, spec.ramp_s, end_s - spec.start_s)
        return ramped_arrivals(
            clock, slopes, self._when if spec.arrivals == "poisson" else None, spec.start_s
        )

    async def _at_a_rate(self, end_s: float) -> None:
        context, spec = self._context, self._spec
        async for due_s in self._arrivals(end_s):
            if context.is_paused:
                continue
            self._recorder.observe("generator.lag", context.clock.now_s() - due_s, at_s=due_s)
            if self._cashier.in_flight >= spec.max_in_flight:
                self._cashier.drop(due_s)
            else:
                context.background.begin(self._cashier.make(self._plan.next(), due_s), "payment")
            self._offered += 1
            if self._offered == spec.count:
                return

    def _slopes(self) -> Iterator[RateRamp]:
        """The rate ramp of each stage. A stage is marked on the time axis when its ramp is requested."""
        rate_per_s = self._spec.rate_per_s or 0.0
        for stage, window in timed(self._spec):
            text = f"{stage.name or 'payments'}: {rate_per_s:g} to {stage.rate_per_s:g}/s"
            self._recorder.mark("info", text, window.until_s)
            yield RateRamp(rate_per_s, stage.rate_per_s, stage.duration_s)
            rate_per_s = stage.rate_per_s

    async def _users(self, users: int, end_s: float) -> None:
        spec = self._spec
        everybody = (self._user(spec.ramp_s * number / users, end_s) for number in range(users))
        await self._context.background.attend(everybody, "user", max(end_s - spec.start_s, spec.ramp_s))

    async def _user(self, wait_s: float, end_s: float) -> None:
        clock = self._context.clock
        await asyncio.sleep(wait_s)
        while clock.now_s() < end_s and self._offered != self._spec.count:
            self._offered += 1
            if (await self._cashier.make(self._plan.next())).status == "unknown":
                await asyncio.sleep(RETRY_S)


def _stage_errors(workload: wl.Payments, scenario: Scenario) -> FieldErrors:
    if workload.users is not None:
        yield "users", "stages set a rate; leave users out"
    if workload.duration_s is not None or workload.ramp_s:
        yield "stages", "stages set the duration and the ramp; leave duration_s and ramp_s out"
    if (until_s := end_s(workload, scenario)) > scenario.duration_s:
        yield "stages", f"they end at {until_s:g} s, and the scenario at {scenario.duration_s:g} s"


def _distribution_errors(workload: wl.Payments) -> FieldErrors:
    yield from rules.one_of("pairs", workload.pairs, PAIRS)
    if workload.arrivals == "interval" and (workload.stages or workload.ramp_s):
        yield "arrivals", "interval is for one constant rate; use fixed with stages or ramp_s"
    for field in ("jitter", "wait_first"):
        if getattr(workload, field) and workload.arrivals != "interval":
            yield field, "needs arrivals: interval"
    if workload.amounts == "lognormal" and workload.pairs != "capacity":
        yield "amounts", "lognormal takes its spread from the nodes' capacities; add pairs: capacity"
    if workload.amounts == "lognormal" and len(set(workload.amount_msat)) > 1:
        yield "amount_msat", "lognormal takes one amount, its mean, such as 3800 sat"


def _offer_errors(workload: wl.Payments, scenario: Scenario) -> FieldErrors:
    if round(total := workload.keysend + workload.multipart + workload.offers, 9) > 1:
        yield "offers", f"keysend, multipart and offers are {total:g} together, and at most 1; set keysend: 0"
    if workload.prepared:
        yield "offers", "prepared payments fetch no invoices; leave one of the two out"
    yield from rules.ours("offers", (*workload.payers, *workload.payees), scenario)
