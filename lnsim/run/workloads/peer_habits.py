"""The workload in which a peer imitates another implementation's quirk, and the hub must cope with it."""

import asyncio
from contextlib import suppress
from functools import partial
from typing import Any

from lnsim.process.api_client import CallableNode, CallFailed, calls
from lnsim.process.waiting import wait_until
from lnsim.run.checks.afterwards import pay
from lnsim.run.checks.liveness import HABIT_PATIENCE_S, LIVENESS, unfinished
from lnsim.run.context import WorkloadRunner
from lnsim.scenario import registry, rules
from lnsim.scenario import workloads as wl
from lnsim.scenario.model import FieldErrors, Scenario
from lnsim.scenario.rules import Capability
from lnsim.scenario.stage import PeerNode, chain_of
from lnsim.scenario.workloads import HUB, IN_USE, PeerHabit
from node.schema.api import AsyncApi

CAPACITY_SAT = 200_000
TRIES, RETRY_S = 20, 1.0  # of a call: other faults may go on meanwhile
USABLE_TIMEOUT_S = 60.0
DRAIN_TIMEOUT_S = 90.0
REST_S = 3.0  # for a reconnection, and for the messages that it causes


@registry.workload
class PeerHabitRunner(WorkloadRunner[PeerHabit]):
    """Runs one `peer_habit` entry. It lasts until everything has finished or has an alarm, also beyond the scenario."""

    chance = "who has the habit"
    counters = ("habits.shown", "habits.not_shown")
    _stalls_blocks = False
    capability = Capability.HOST_STATE

    @staticmethod
    def errors(workload: PeerHabit, scenario: Scenario) -> FieldErrors:
        yield from rules.simulated_group(workload.group, scenario)
        yield from rules.one_of("habit", workload.habit, wl.HABITS)
        yield from rules.one_of("message", workload.message, wl.STALLS)

    async def run(self) -> None:
        context, spec = self._context, self._spec
        await context.clock.until(spec.start_s)
        nodes = context.whole(spec.group)
        self._mark(f"{spec.group}: {spec.habit} {spec.message if spec.habit == 'stall' else ''}".strip())
        if spec.habit == "first_path":
            await self._use_first_path()
            return
        calming = asyncio.create_task(self._stall_blocks_once_calm())
        try:
            await self._provoke(self._draw.choice(nodes))
        except CallFailed as failure:
            self._recorder.fail(f"{spec.habit}: {failure}")
            self._recorder.count("habits.not_shown")
        else:
            self._recorder.count("habits.shown")
        finally:
            calming.cancel()
            context.block_stalls -= self._stalls_blocks

    async def _stall_blocks_once_calm(self) -> None:
        await self._context.clock.until(self._stage.scenario.duration_s)
        await self._context.background.wait(DRAIN_TIMEOUT_S)
        self._stall_blocks()

    def _stall_blocks(self) -> None:
        """Stop mining: with a block every few seconds, HTLCs would expire before deadlines of minutes pass."""
        self._context.block_stalls += not self._stalls_blocks
        self._stalls_blocks = True

    async def _provoke(self, node: PeerNode) -> None:
        match self._spec.habit:
            case "silent_while_unconfirmed":
                await _insist(node, "be_silent_while_unconfirmed")
                await self._open(node)
                await self._reconnect(node)
                await self._judge()
            case "slow_signer":
                await self._open_slowly(node)
            case "stall":
                await self._stall(node)
            case _:
                await self._leave(await self._introduction_nodes() or [node])

    async def _judge(self) -> None:
        await self._context.clock.until(self._stage.scenario.duration_s)
        await asyncio.sleep(REST_S)
        self._violate(*await unfinished(self._stage, self._ledger, HABIT_PATIENCE_S, mines=True))

    def _violate(self, *violations: str) -> None:
        self._ledger.violations.setdefault(LIVENESS, []).extend(violations)

    async def _use_first_path(self) -> None:
        everybody = [node for group in self._stage.groups.values() for node in group.nodes]
        for node in self._context.whole(self._spec.group):
            addresses = {each.node_id: each.address for each in everybody if each is not node}
            await _insist(node, "use_first_path", addresses=addresses)
            self._ledger.first_path_payers.add(node.name)

    async def _open(self, node: PeerNode, *, announce: bool = False) -> str:
        made = await _insisting(node).open(
            node_id=self._stage.hub_id, funding_sat=CAPACITY_SAT, announce=announce
        )
        self._ledger.opened.add(made["channel_id"])
        return str(made["channel_id"])

    async def _reconnect(self, node: PeerNode) -> None:
        await _insisting(node).disconnect(node_id=self._stage.hub_id)
        await asyncio.sleep(REST_S)

    async def _open_slowly(self, node: PeerNode) -> None:
        for_s = self._spec.for_s
        made = await _insist(
            node, "open_slowly", node_id=self._stage.hub_id, funding_sat=CAPACITY_SAT, signing_s=for_s
        )
        if "dropped" in made:
            self._violate(
                f"{HUB}: dropped the open of {node.name}, who signs in {for_s:g} s: {made['dropped']}"
            )
        else:
            self._ledger.opened.add(made["channel_id"])
        await self._judge()

    async def _stall(self, node: PeerNode) -> None:
        message, hub = self._spec.message, self._context.node(HUB)
        closed = await self._usable_channel(node) if message in ("shutdown", "closing_complete") else ""
        if message in IN_USE:
            self._stall_blocks()
        await _insist(node, "stall", message=message, connections=self._spec.connections)
        try:
            if closed:
                self._ledger.closed.add(closed)
                await _close(hub, closed)
            elif message == "channel_reestablish":
                await self._reconnect(node)
            elif message in IN_USE:
                self._context.background.begin(pay(self._ledger, HUB, node.name), "payment")
            else:
                await self._open(node, announce=message == "announcement_signatures")
            await self._judge()
        finally:
            await _insist(node, "recover_from_stall")

    async def _usable_channel(self, node: PeerNode) -> str:
        channel_id = await self._open(node)

        async def is_usable() -> bool:
            (channel,) = (each for each in await calls(node).channels() if each["channel_id"] == channel_id)
            if channel["state"].startswith("opening"):
                await chain_of(self._stage).mine(1)
            return bool(channel["usable"])

        await wait_until(is_usable, USABLE_TIMEOUT_S, "its new channel is usable", RETRY_S)
        return channel_id

    async def _introduction_nodes(self) -> list[PeerNode]:
        """Create a blinded offer at the hub.

        Returns the group's introduction nodes of its first `paths` paths.
        """
        hub = self._context.node(HUB)
        try:
            made = await _insisting(hub).createoffer(description="lnsim", blinded=True)
        except CallFailed:  # no peer is public
            return []
        self._ledger.offers[made["offer_id"]] = HUB
        by_id = {node.node_id: node for node in self._context.whole(self._spec.group)}
        firsts = (await _insisting(hub).decodebolt12(bolt12=made["bolt12"]))["introduction_nodes"]
        return [by_id[each] for each in firsts[: self._spec.paths] if each in by_id]

    async def _leave(self, nodes: list[PeerNode]) -> None:
        if self._spec.habit == "vanishes":
            await self._vanish(nodes)
            return
        for node in nodes:
            for channel in await _insisting(node).channels(node_id=self._stage.hub_id):
                self._ledger.closed.add(channel["channel_id"])
                await _close(node, channel["channel_id"])
        await self._judge()
        await chain_of(self._stage).mine(1)
        for node in nodes:
            await _insist(node, "refuse_connections", node_id=self._stage.hub_id)
        await self._judge()

    async def _vanish(self, nodes: list[PeerNode]) -> None:
        await self._stall_blocks_once_calm()
        for node in nodes:
            await _insist(node, "fall_silent")
        try:
            await self._judge()
        finally:
            for node in nodes:
                await _insist(node, "speak_again")


async def _close(node: CallableNode, channel_id: str) -> None:
    """Close with retries, checking the channel's phase since an earlier try may have taken effect."""
    for _ in range(TRIES):
        with suppress(CallFailed):
            await calls(node).close(channel_id=channel_id)
        phases = [
            each["phase"] for each in await _insisting(node).channels() if each["channel_id"] == channel_id
        ]
        if phases not in (["normal"], ["funding_confirmed"]):
            return
        await asyncio.sleep(RETRY_S)
    raise CallFailed(f"channel {channel_id[:8]} could not be closed")


def _insisting(node: CallableNode) -> AsyncApi:
    return AsyncApi(partial(_insist, node))


async def _insist(node: CallableNode, name: str, **arguments: Any) -> Any:
    """Call with retries. Raises CallFailed with the last error."""
    for _ in range(TRIES - 1):
        with suppress(CallFailed):
            return await node.call(name, **arguments)
        await asyncio.sleep(RETRY_S)
    return await node.call(name, **arguments)
