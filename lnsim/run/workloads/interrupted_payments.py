"""Takes the backend or the link away at each message of a payment's commitment exchanges, and checks the adoption."""

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from itertools import product

from msgspec.structs import replace

from lnsim.process.api_client import CallFailed, calls
from lnsim.process.waiting import wait_until
from lnsim.run.checks.afterwards import pay
from lnsim.run.context import WorkloadRunner
from lnsim.run.host import host_of
from lnsim.scenario import registry, rules
from lnsim.scenario import workloads as wl
from lnsim.scenario.model import FieldErrors, Scenario
from lnsim.scenario.rules import Capability
from lnsim.scenario.stage import PeerNode

ADOPTED = "an interrupted exchange goes on, and idle sessions are adopted"
MESSAGES = 10  # an update, two commitment_signed and two revoke_and_ack, to add the HTLC and to settle it
MAX_DELAY_S = 0.03  # after the peer's end of a message: it may be on its way, read, stored or acknowledged
CAUGHT_S, BACK_S, POLL_S = 5.0, 90.0, 0.25
CUT_S = 0.3


class InterruptedPayments(wl.Timed, frozen=True, kw_only=True, tag="interrupted_payments"):
    """One payment for each of the interruptions and each of its ten messages. The run lasts until all have ended.

    kill and restart hit the backend, and cut the links. reset is a cut that only the frontends see.
    """

    group: str
    interruptions: tuple[str, ...] = ("kill", "restart", "cut", "reset")


@registry.workload
class InterruptedPaymentsRunner(WorkloadRunner[InterruptedPayments]):
    """The first peer of the group pays or is paid, and the second is idle."""

    counters = ("interrupted_payments.faults", "interrupted_payments.adopted")
    capability = Capability.SIMULATION

    @staticmethod
    def errors(workload: InterruptedPayments, scenario: Scenario) -> FieldErrors:
        yield from rules.simulated_group(workload.group, scenario)
        for how in workload.interruptions or ("",):
            yield from rules.one_of("interruptions", how, InterruptedPayments(group="").interruptions)
        group = scenario.topology.peers[workload.group]
        if group.count < 2 or not (group.channels and group.channels.each):
            yield "group", f'"{workload.group}" needs two peers or more, with channels to the hub'
        if not all(each is workload or isinstance(each, wl.SlowDisk) for each in scenario.workloads):
            yield "run", "interrupted_payments counts messages; leave out all workloads but slow_disk"

    @staticmethod
    def milder(workload: InterruptedPayments) -> Iterator[InterruptedPayments]:
        if half := len(workload.interruptions) // 2:
            yield replace(workload, interruptions=workload.interruptions[:half])
            yield replace(workload, interruptions=workload.interruptions[half:])

    async def run(self) -> None:
        await self._context.clock.until(self._spec.start_s)
        peer, idle = self._context.whole(self._spec.group)[:2]
        violations = self._ledger.violations.setdefault(ADOPTED, [])
        for how, skip in product(self._spec.interruptions, range(MESSAGES)):
            try:
                # Once, the fault may have met the hub's peer_storage for it, and a session that lacks a message ends.
                if await self._round(peer, idle, how, skip) or await self._round(peer, idle, how, skip):
                    continue
                failure = f"{idle.name} was idle, and has lost its session twice"
            except CallFailed as error:
                failure = str(error)
            violations.append(f"{wl.HUB}: {how} after message {skip + 1} of a payment: {failure}")
            return

    async def _round(self, peer: PeerNode, idle: PeerNode, how: str, skip: int) -> bool:
        """Returns whether the idle peer has kept its session. Raises CallFailed."""
        session, idle_session = await self._at_rest(peer), await self._at_rest(idle)
        payer, payee = self._draw.sample((peer.name, wl.HUB), 2)
        await peer.call("set_trap", node_id=self._stage.hub_id, message="update", skip=skip)
        paying = self._context.background.begin(pay(self._ledger, payer, payee), "interrupted payment")
        if not await peer.call("await_trap", timeout_s=CAUGHT_S):
            raise CallFailed(f"the message has not come within {CAUGHT_S:g} s")
        await asyncio.sleep(self._draw.uniform(0.0, MAX_DELAY_S))
        self._mark(f"{how} after message {skip + 1} from {payer} to {payee}")
        self._recorder.count("interrupted_payments.faults")
        await asyncio.gather(self._fault(how), peer.call("release_trap"))
        await paying
        self._recorder.count("interrupted_payments.adopted", await self._at_rest(peer) == session)
        if await self._at_rest(idle) != idle_session:
            return False
        if skip == MESSAGES - 1 and (reason := await pay(self._ledger, idle.name, wl.HUB)):
            raise CallFailed(f"{idle.name} cannot pay over its adopted session: {reason}")
        return True

    async def _fault(self, how: str) -> None:
        faults = host_of(self._stage).cluster
        ends = faults.hosts(wl.ALL_FRONTENDS), faults.hosts(wl.ALL_BACKENDS)
        if how == "restart":
            await self._stage.restart(wl.BACKEND)
        elif how == "kill":
            faults.kill_leader()
        else:
            with faults.partition(*ends, "reject" if how == "cut" else "reset", one_way=how == "reset"):
                await asyncio.sleep(CUT_S)

    async def _at_rest(self, peer: PeerNode) -> str:
        """Wait until both ends can use their channels and have no HTLC. Returns the peer's name of its session."""

        async def is_at_rest() -> bool:
            with suppress(CallFailed):
                ends = await calls(self._context.node(wl.HUB)).channels(node_id=peer.node_id)
                ends += await calls(peer).channels(node_id=self._stage.hub_id)
                return all(end["usable"] and not (end["offered"] or end["received"]) for end in ends)
            return False

        await wait_until(is_at_rest, BACK_S, f"the channel with {peer.name} at rest", POLL_S)
        return next(
            str(each["session"])
            for each in await calls(peer).peers()
            if each["node_id"] == self._stage.hub_id
        )
