"""Runs scripted workloads: virtual users whose behaviour is written in a Python file."""

import asyncio
from collections.abc import Mapping
from pathlib import Path
from random import Random
from typing import Any

from lnsim.run.context import RunContext, WorkloadRunner
from lnsim.run.payment_runner import Outcome, PaymentRunner, PlannedPayment
from lnsim.scenario import registry, rules
from lnsim.scenario.expectation import parse
from lnsim.scenario.metrics import INTERRUPTED
from lnsim.scenario.model import FieldErrors, Scenario
from lnsim.scenario.rules import Capability
from lnsim.scenario.scopes import name_of
from lnsim.scenario.script import blame, counters_of, load_script
from lnsim.scenario.workloads import HUB, Script
from node.errors import Refused

MIN_TURN_S = 0.01  # so that an idle script does not starve the others
LAST_WORDS_S = 0.1  # after its last payment, for a user to record what it measured


class ScriptFailed(Exception):  # noqa: N818 - it says what failed
    """An error in the user's script, with its line."""


class UserActivity:
    """What a virtual user is currently doing."""

    def __init__(self) -> None:
        self.payments: set[asyncio.Task[Outcome]] = set()
        self.is_resting = False
        self.is_over = False  # the workload has ended


class User:
    """One virtual user.

    `me.name` is the node that it pays from, and `me.options` holds the workload's `options`. `me.random` is a
    `random.Random` derived from the run's seed.
    """

    def __init__(
        self,
        context: RunContext,
        cashier: PaymentRunner,
        scope: str,
        name: str,
        random: Random,
        options: Mapping[str, Any],
        activity: UserActivity,
    ) -> None:
        self._activity = activity
        self.name = name
        self.random = random  # draw from this, and a seed repeats the run
        self.options = options  # of the scenario
        self._context = context
        self._cashier = cashier
        self._scope = scope

    @property
    def now_s(self) -> float:
        """Seconds since the workloads began."""
        return self._context.clock.now_s()

    def nodes(self, group: str) -> list[str]:
        """The names of a group's nodes, without the user's own."""
        if group != HUB and group not in self._context.stage.groups:
            raise ValueError(
                f'"{group}" is not a group; use one of {", ".join((HUB, *self._context.stage.groups))}'
            )
        if group != HUB and not self._context.whole(group):
            raise ValueError(
                f"{group} can't be paid: give it channels, topology.peers.{group}.channels: {{}}"
            )
        return [name for name in self._context.names([group]) if name != self.name]

    async def pay(self, payee: str, amount_msat: int, *, keysend: bool = False) -> Outcome:
        """Pay a node, or a random node of a group. A failed payment raises nothing; check `settled`."""
        if type(amount_msat) is not int or amount_msat <= 0:
            raise ValueError(f"amount_msat must be a positive integer, not {amount_msat!r}")
        if payee not in self._context.ledger.nodes:
            payee = self.random.choice(self.nodes(payee))
        payment = PlannedPayment(self.name, payee, amount_msat, "keysend" if keysend else "invoice")
        if self._activity.is_over:
            raise asyncio.CancelledError
        task = self._context.background.begin(self._cashier.make(payment), "payment")
        self._activity.payments.add(task)
        task.add_done_callback(self._activity.payments.discard)
        return await asyncio.shield(task)  # it is recorded even if the user gives up on it

    async def sleep(self, seconds: float) -> None:
        """Wait, in virtual time during a deterministic simulation."""
        self._activity.is_resting = True
        await asyncio.sleep(seconds)
        self._activity.is_resting = False

    def count(self, figure: str, by: float = 1) -> None:
        """Add to the counter NAME.FIGURE, where NAME is the workload's name."""
        self._context.stage.recorder.count(f"{self._scope}{figure}", by)

    def measure(self, figure: str, seconds: float) -> None:
        """Record a duration, for percentiles such as NAME.FIGURE.p95_s."""
        self._context.stage.recorder.observe(f"{self._scope}{figure}", seconds)


@registry.workload
class ScriptRunner(WorkloadRunner[Script]):
    """Runs one `python` entry of a scenario."""

    capability = Capability.CHAIN
    ends_sessions = True

    @staticmethod
    def errors(workload: Script, scenario: Scenario) -> FieldErrors:
        yield from rules.payers("payers", workload.payers, scenario)
        try:
            load_script(Path(workload.file))
        except Refused as error:
            yield "file", str(error)

    def __init__(self, context: RunContext, spec: Script, number: int) -> None:
        super().__init__(context, spec, number)
        self._file = Path(spec.file)
        self._acts = load_script(self._file)
        name, nodes = name_of(spec), context.names(spec.payers)
        cashier = PaymentRunner(context, name, spec.timeout_s)
        counters = {f"{name}.{figure}" for figure in counters_of(self._file)}
        # a counter of the file starts at 0; a misspelt one has no value
        for line in context.stage.scenario.expect:
            if (metric := parse(line).metric) in counters:
                context.stage.recorder.count(metric, 0)
        self._activities = [UserActivity() for _ in range(spec.users)]
        self._users = [
            User(
                context,
                cashier,
                f"{name}.",
                nodes[turn % len(nodes)],
                context.draw(number, f"user {turn}"),
                spec.options,
                activity,
            )
            for turn, activity in enumerate(self._activities)
        ]

    async def run(self) -> None:
        """Raises ScriptFailed."""
        await self._context.clock.until(self._spec.start_s)
        left_s = self._context.end_s(self._spec) - self._context.clock.now_s()
        begin = self._context.background.begin
        users = {
            begin(self._again_and_again(user, activity), "user"): activity
            for user, activity in zip(self._users, self._activities, strict=True)
        }
        ended, _ = await asyncio.wait(users, timeout=left_s, return_when=asyncio.FIRST_EXCEPTION)
        for task, activity in users.items():
            if task in ended and not task.cancelled():
                task.result()
            activity.is_over = True
            begin(_dismiss(task, activity), "user's end")

    async def _again_and_again(self, user: User, activity: UserActivity) -> None:
        loop = asyncio.get_running_loop()
        while not activity.is_over:
            began_s = loop.time()
            try:
                await self._acts(user)
            except asyncio.CancelledError:
                if not activity.is_resting:
                    user.measure(INTERRUPTED, loop.time() - began_s)
                raise
            except Exception as error:
                raise ScriptFailed(blame(self._file, error)) from error
            await asyncio.sleep(max(0.0, began_s + MIN_TURN_S - loop.time()))


async def _dismiss(user: asyncio.Task[None], activity: UserActivity) -> None:
    """Cancel a user, after its pending payments have ended: the slowest would otherwise go unmeasured."""
    if activity.payments:
        await asyncio.wait(activity.payments)
        await asyncio.wait([user], timeout=LAST_WORDS_S)
    user.cancel()
