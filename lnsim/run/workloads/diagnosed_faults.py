"""Faults of the hub's database, disk and clock, and the invariant that its alarms name them."""

import asyncio
import random
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import assert_never

from lnsim.process.api_client import CallFailed, calls
from lnsim.run.context import RepeatingRunner
from lnsim.scenario import registry, rules
from lnsim.scenario import workloads as wl
from lnsim.scenario.check import needs
from lnsim.scenario.model import FieldErrors, Scenario
from lnsim.scenario.rules import Capability, Need
from node.runtime.diagnosis.clock import MAX_STEP_S
from node.schema.status import AlarmInfo

DISK_FAULTS = ("full", "read_only")
DIAGNOSED = "the most urgent alarm names a fault that has lasted, and ends with it"
LASTED_S = 8  # of answers in a row; shorter faults are not judged
ANSWER_S = 5.0
POLL_S = 1.0
MAX_POLLS = 60  # for the alarm's end, while other faults keep the backend down


@registry.workload
class HostFaultRunner(RepeatingRunner[wl.HostFault]):
    """Runs one `database_away`, `disk_fault` or `clock_jump` entry."""

    @classmethod
    def capability_of(cls, kind: type[wl.HostFault]) -> Capability:
        return Capability.OWN_NODE if kind is wl.DatabaseAway else Capability.HOST_FAULTS

    @staticmethod
    def field_needs(workload: wl.HostFault) -> Iterator[Need]:
        if isinstance(workload, wl.DatabaseAway) and workload.freezes:
            yield Need(Capability.HOST_FAULTS, "freezes", "a database that freezes")
        if isinstance(workload, wl.DatabaseAway) and workload.leader_alone:
            yield Need(Capability.SIMULATION, "leader_alone", "a database that only the leader loses")

    @staticmethod
    def errors(workload: wl.HostFault, scenario: Scenario) -> FieldErrors:
        if isinstance(workload, wl.DatabaseAway) and workload.freezes and workload.leader_alone:
            yield "freezes", "a database freezes for every backend; leave out leader_alone"
        if isinstance(workload, wl.DiskFault):
            yield from rules.one_of("how", workload.how, DISK_FAULTS)
        if isinstance(workload, wl.ClockJump) and abs(workload.by_s) <= MAX_STEP_S:
            yield (
                "by_s",
                f"{workload.by_s:g} s is a correction, which the node follows; use more than {MAX_STEP_S:g} either way",
            )

    @classmethod
    def may_end_sessions(cls, workload: wl.HostFault, scenario: Scenario) -> bool:
        return isinstance(workload, wl.DiskFault)

    @staticmethod
    def drawn(draw: random.Random, scenario: Scenario, for_s: float) -> Iterator[wl.HostFault]:
        yield wl.DatabaseAway(for_s=for_s, freezes=draw.random() < 0.5)
        yield wl.DiskFault(for_s=for_s, how=draw.choice(DISK_FAULTS))
        yield wl.ClockJump(for_s=for_s, by_s=86_400.0 * draw.choice((-31, -2, 2, 31)))

    async def _act(self) -> None:
        spec, lasting = self._spec, self._context.host_faults
        text, code = _described(spec)
        # a standby that takes over has no fault to name
        is_judged = spec.for_s > LASTED_S and not (isinstance(spec, wl.DatabaseAway) and spec.leader_alone)
        self._mark(text, spec.for_s)
        async with AsyncExitStack() as fault:
            await fault.enter_async_context(self._injected())
            lasting.append(code)
            fault.callback(lasting.remove, code)
            if is_judged:
                fault.callback(asyncio.create_task(self._expect_alarm(text, code)).cancel)
                fault.callback(asyncio.create_task(self._write()).cancel)
            await asyncio.sleep(spec.for_s)
        if is_judged:
            await self._expect_end(text, code)

    @asynccontextmanager
    async def _injected(self) -> AsyncIterator[None]:
        match spec := self._spec:
            case wl.DatabaseAway() if not spec.freezes:
                await self._stage.set_database_unreachable(
                    is_unreachable=True, leader_alone=spec.leader_alone
                )
                yield
                await self._stage.set_database_unreachable(is_unreachable=False)
                return
            case wl.DatabaseAway():
                fault = self._stage.host_faults.database_frozen()
            case wl.DiskFault():
                fault = self._stage.host_faults.disk_fault(spec.how)
            case wl.ClockJump():
                fault = self._stage.host_faults.clock_wrong(spec.by_s)
            case _:
                assert_never(spec)
        with fault:
            yield

    async def _write(self) -> None:
        """A node that stores nothing has no way to notice."""
        with suppress(CallFailed):
            await calls(self._context.node(wl.HUB)).invoice(amount_msat=1_000)

    async def _expect_alarm(self, fault: str, code: str) -> None:
        wrong = 0
        while wrong < LASTED_S:
            alarms = await self._alarms(fault)
            first = alarms[0] if alarms else None
            named = first and first.get("code")
            if named == code:
                self._recorder.count("alarms.named_fault")
                self._ledger.violations.setdefault(DIAGNOSED, [])
            is_excused = alarms is None or named in self._context.host_faults or not self._can_notice()
            wrong = 0 if is_excused else wrong + 1
            await asyncio.sleep(POLL_S if wrong < LASTED_S else 0)
        said = f"the most urgent alarm is: {first['text']}" if first else "there is no alarm"
        self._ledger.violations.setdefault(DIAGNOSED, []).append(
            f"{wl.HUB}: {fault} for {LASTED_S} s, and {said}"
        )

    def _can_notice(self) -> bool:
        """A backend that has started under the wrong clock has seen no jump, and regtest blocks prove nothing."""
        return not isinstance(self._spec, wl.ClockJump) or self._stage.host_faults.has_seen_jump

    async def _expect_end(self, fault: str, code: str) -> None:
        raised = 0
        for _ in range(MAX_POLLS):
            if (alarms := await self._alarms(fault)) is not None:
                if code in self._context.host_faults or all(alarm.get("code") != code for alarm in alarms):
                    return
                raised += 1
            if raised == LASTED_S:
                text = f"{wl.HUB}: {fault} is over, and the alarm {code} is still raised {LASTED_S} s later"
                self._ledger.violations.setdefault(DIAGNOSED, []).append(text)
                return
            await asyncio.sleep(POLL_S)

    async def _alarms(self, fault: str) -> list[AlarmInfo] | None:
        """As `lnnode alarms` would show them; None if nobody can say."""
        try:
            async with asyncio.timeout(ANSWER_S):
                return await calls(self._context.node(wl.HUB)).alarms()
        except TimeoutError:
            if not needs(self._stage.scenario, wl.Pause):
                text = f"{wl.HUB}: {fault}, and `alarms` gives no answer within {ANSWER_S:g} s"
                self._ledger.violations.setdefault(DIAGNOSED, []).append(text)
        except CallFailed:
            if isinstance(self._spec, wl.DiskFault):
                return self._stage.host_faults.alarms_without_backend() or None
        return None


def _described(spec: wl.HostFault) -> tuple[str, str]:
    """The fault in words, and the code of its alarm."""
    match spec:
        case wl.DatabaseAway():
            text = "database frozen" if spec.freezes else "database away"
            return "leader without database" if spec.leader_alone else text, "database_unavailable"
        case wl.DiskFault():
            return f"disk {spec.how.replace('_', '-')}", f"disk_{spec.how}"
        case wl.ClockJump():
            side = "ahead" if spec.by_s > 0 else "behind"
            return f"clock {abs(spec.by_s) / 86_400:.3g} days {side}", "clock_jumped"
        case _:
            assert_never(spec)
