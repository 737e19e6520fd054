"""Plays one story on real processes, and returns what became of each step and which check failed."""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Literal, assert_never

from msgspec import Struct
from msgspec.structs import replace

from lnsim.peers.foreign.driver import SAT, PolicyDriver, PsbtSplicingDriver, SplicingDriver
from lnsim.process.api_client import CallFailed, CallUnanswered
from lnsim.process.process import ProcessFailed
from lnsim.process.run_directory import make_run_directory, remove_run_directory
from lnsim.process.waiting import all_of
from lnsim.stories import model as m
from lnsim.stories.channels import StoryChannel, StoryChannels
from lnsim.stories.checks import ACCEPTED, ANSWERED, CheckFailed, StoryChecks
from lnsim.stories.fundings import FundingFollower
from lnsim.stories.implementations import IMPLEMENTATIONS
from lnsim.stories.known_faults import known_fault
from lnsim.stories.model import Step, Story, other
from lnsim.stories.network import POLL_S, StoryNetwork, reorg
from lnsim.stories.payments import StoryPayments, Unpaid, descending_sat
from lnsim.stories.proxies import FIRST_FEERATE_PER_KW
from node.errors import Refused
from node.inputs.text import printable

AFTER_FAULT_S = 10.0  # for the calls that a fault has interrupted: some nodes never answer them
ARRIVAL_S = 15.0  # for the HTLCs of held payments, and for their outcomes
SHUTDOWN_S = 1.0  # for which a cooperative close waits for held payments
MAX_HELD_BLOCKS = 30  # then held payments are settled, well before they expire
MIN_SPLICE_OUT_SAT = 10_000
MIN_CHECKED_SAT = 50_000  # in a smaller channel, reserves and fees may leave no room for a payment
BASE_MSAT = 1_000
MAX_REASON_CHARACTERS = 300

Outcome = Literal["done", "refused", "unanswered", "skipped"]


class PlayedStep(Struct, frozen=True):
    step: Step
    outcome: Outcome
    reason: str = ""


class StoryResult(Struct, frozen=True, kw_only=True):
    """`failed_check` is empty if the story is clean."""

    story: Story
    versions: tuple[str, ...]
    played: tuple[PlayedStep, ...]
    checked_channels: int  # that carried the final payments
    failed_check: str = ""
    details: tuple[str, ...] = ()
    known_fault: str = ""  # of another implementation, which explains the failure

    @property
    def played_part(self) -> Story:
        """The story without the steps that were not reached."""
        return replace(self.story, steps=self.story.steps[: max(1, len(self.played))])


async def play(
    story: Story, logs: Path | None = None, on_step: Callable[[PlayedStep], None] = lambda _: None
) -> StoryResult:
    """`logs`: where the nodes' logs go if it fails. Raises Refused if the programs do not start."""
    directory = make_run_directory("story")
    async with AsyncExitStack() as stack:
        stack.callback(remove_run_directory, directory)
        network = StoryNetwork(story, directory)
        try:
            await network.start(stack)
            versions = tuple([await driver.version() for driver in network.drivers.values()])
            player = StoryPlayer(network, await network.chain.height(), on_step)
        except (CallFailed, ProcessFailed) as error:
            raise Refused(f"the story's programs did not start: {error}") from error
        failure = await player.play()
        if failure and logs is not None:
            network.copy_logs(logs)
        return StoryResult(
            story=story,
            versions=versions,
            played=tuple(player.played),
            checked_channels=player.checked_channels,
            failed_check=failure.check if failure else "",
            details=tuple(map(printable, failure.details)) if failure else (),
            known_fault=_known_fault(network, failure) if failure else "",
        )


def _known_fault(network: StoryNetwork, failure: CheckFailed) -> str:
    names = {side: network.story.node(side).implementation for side in m.SIDES}
    return max(known_fault(name, failure.check, network.read_log(side)) for side, name in names.items())


def _interrupts(step: Step) -> bool:
    return isinstance(step, m.CutStep | m.RestartStep) or (isinstance(step, m.CloseStep) and step.force)


def _refusal(results: Sequence[Unpaid | None]) -> str:
    """Why the first payment failed, if all did."""
    return (results[0].reason or "it failed") if results[0] and all(results) else ""


class StoryPlayer:
    """Takes the steps, and has them checked."""

    def __init__(self, network: StoryNetwork, height: int, on_step: Callable[[PlayedStep], None]) -> None:
        self.played: list[PlayedStep] = []
        self.checked_channels = 0
        self._network = network
        self._drivers = network.drivers
        self._on_step = on_step
        self._channels = StoryChannels(network.drivers)
        self._payments = StoryPayments(network.drivers)
        self._checks = StoryChecks(
            network, self._channels, self._payments, FundingFollower(network.rpc, height)
        )
        self._held_blocks = 0
        self._restarting = asyncio.Lock()

    async def play(self) -> CheckFailed | None:
        try:
            try:
                await self._network.connect()
                for steps in m.groups(self._network.story.steps):
                    await self._play_together(steps)
                await self._finish()
            except (CallFailed, ProcessFailed) as error:
                self._checks.nothing_unexpected()  # which is nearer the cause
                raise CheckFailed(ANSWERED, [str(error)]) from error
        except CheckFailed as failure:
            return failure
        finally:
            await self._payments.abandon()
        return None

    async def _play_together(self, steps: Sequence[Step]) -> None:
        self._checks.expect(steps)
        tasks, start_s = [], 0.0
        for step in steps:
            start_s += step.overlap_s or 0.0
            tasks.append(asyncio.create_task(self._attempt(step, start_s)))
        faults = [task for task, step in zip(tasks, steps, strict=True) if _interrupts(step)]
        try:
            if faults:
                await asyncio.wait(faults)
                await self._network.connect()
            await asyncio.wait(tasks, timeout=AFTER_FAULT_S if faults else None)
        finally:
            for task in tasks:
                task.cancel()
            results = await asyncio.gather(*tasks, return_exceptions=True)
            for step, result in zip(steps, results, strict=True):
                self.played.append(
                    result if isinstance(result, PlayedStep) else PlayedStep(step, "unanswered")
                )
                self._on_step(self.played[-1])
        for result in results:
            if isinstance(result, Exception):
                raise result
        last = self.played[-1]
        if len(steps) == 1 and isinstance(last.step, m.OpenStep) and last.outcome != "done":
            raise CheckFailed(ACCEPTED, [last.reason])
        await self._network.connect()
        await self._network.sync()
        await self._checks.at_rest()

    async def _finish(self) -> None:
        checks = self._checks
        checks.expect([])
        self._network.fees.feerate_per_kw = (
            FIRST_FEERATE_PER_KW  # BOLT 2 lets a spike block a depleted channel
        )
        await self._payments.release(settle=True, within_s=ARRIVAL_S)
        await self._payments.abandon()
        await checks.at_rest()
        await self._confirm()
        await checks.at_rest()
        await checks.gossip()
        for channel in self._channels.live:
            if channel.views["a"].capacity_sat < MIN_CHECKED_SAT:
                continue
            await checks.carries_payments(channel)
            self.checked_channels += 1
        checks.nothing_unexpected()

    async def _attempt(self, step: Step, after_s: float) -> PlayedStep:
        await asyncio.sleep(after_s)
        if not isinstance(step, m.SideStep) or isinstance(step, m.RestartStep):
            await self._happen(step)
            return PlayedStep(step, "done")
        live = self._channels.live
        try:
            if not isinstance(step, m.ChannelStep):
                reason = await self._of_the_node(step)
            elif live:
                reason = await self._in_channel(step, live[step.channel % len(live)])
            else:
                return PlayedStep(step, "skipped", "no channel is open")
        except CallFailed as error:
            outcome: Outcome = "unanswered" if isinstance(error, CallUnanswered) else "refused"
            return PlayedStep(step, outcome, printable(str(error)[:MAX_REASON_CHARACTERS]))
        return PlayedStep(step, "refused" if reason else "done", printable(reason[:MAX_REASON_CHARACTERS]))

    async def _happen(
        self,
        step: m.ReleaseStep
        | m.RestartStep
        | m.FeerateStep
        | m.MineStep
        | m.ConfirmStep
        | m.ReorgStep
        | m.CutStep
        | m.StallStep
        | m.PauseStep,
    ) -> None:
        """The steps that no node can refuse."""
        network = self._network
        match step:
            case m.ReleaseStep():
                await self._payments.release(settle=step.settle, within_s=ARRIVAL_S)
            case m.RestartStep():
                await self._restart(step)
            case m.FeerateStep():
                network.fees.feerate_per_kw = step.per_kw
                await self._mine(1)  # at which nodes ask for estimates
            case m.MineStep():
                await self._mine(step.blocks)
            case m.ConfirmStep():
                await self._confirm()
            case m.ReorgStep():
                await self._before_blocks(1)
                await reorg(network.rpc, network.chain, step.depth, empty=step.empty)
            case m.CutStep() | m.StallStep():
                await network.proxy.stall(step.for_s, then_cut=isinstance(step, m.CutStep))
            case m.PauseStep():
                await asyncio.sleep(step.for_s)
            case _:
                assert_never(step)

    async def _of_the_node(self, step: m.OpenStep | m.PolicyStep) -> str:
        driver = self._drivers[step.by]
        if isinstance(step, m.OpenStep):
            peer_id = self._drivers[other(step.by)].node_id
            await driver.open_channel(
                peer_id, step.sat, SAT * step.push_sat, kind=step.type, announce=step.announce
            )
            self._channels.accepted_opens += 1
            return ""
        assert isinstance(driver, PolicyDriver), "`load` has checked it"
        for channel in self._channels.live:
            channel.ppms.pop(step.by, None)
        is_kept = await self._keeps_policy(step.by)
        await driver.set_fees(BASE_MSAT, step.ppm)
        for channel in self._channels.live if is_kept else ():
            channel.ppms[step.by] = step.ppm
        return ""

    async def _keeps_policy(self, side: m.Side) -> bool:
        if IMPLEMENTATIONS[self._network.story.node(side).implementation].keeps_early_policy:
            return True
        public_count = sum(channel.views[side].announced for channel in self._channels.live)
        return sum(all(edge.updates) for edge in await self._drivers[side].edges()) >= public_count

    async def _in_channel(
        self, step: m.PayStep | m.HoldStep | m.SpliceStep | m.CloseStep, channel: StoryChannel
    ) -> str:
        """Returns why it was refused, if it was."""
        match step:
            case m.PayStep(amount_msat=int(amount_msat)):
                results = await all_of(
                    *(self._payments.pay(channel, step.by, amount_msat) for _ in range(step.count))
                )
                return _refusal(results)
            case m.PayStep():
                return _refusal([await self._payments.pay_most(channel, step.by)])
            case m.HoldStep():
                return await self._hold(step, channel)
            case m.SpliceStep():
                return await self._splice(step, channel)
            case m.CloseStep():
                await self._close(step, channel)
                return ""
            case _:
                assert_never(step)

    async def _hold(self, step: m.HoldStep, channel: StoryChannel) -> str:
        loop, payee = asyncio.get_running_loop(), other(step.by)
        before = channel.views[payee].received
        paying = [await self._payments.hold(channel, step.by, step.amount_msat) for _ in range(step.count)]
        deadline_s = loop.time() + ARRIVAL_S
        while loop.time() < deadline_s:
            await asyncio.sleep(POLL_S)
            await self._channels.refresh()
            if channel.views[payee].received - before >= sum(not task.done() for task in paying):
                break
        return _refusal([task.result() if task.done() else None for task in paying])

    async def _splice(self, step: m.SpliceStep, channel: StoryChannel) -> str:
        driver, view = self._drivers[step.by], channel.views[step.by]
        assert isinstance(driver, SplicingDriver), "`load` has checked it"
        channel.splicers.add(step.by)
        channel.expected_msat.pop(step.by, None)
        if step.amount_sat != "all":
            if step.signing_s and isinstance(driver, PsbtSplicingDriver):
                await driver.splice_by_psbt(view.channel_id, step.amount_sat, step.signing_s)
            else:
                await driver.splice(view.channel_id, step.amount_sat)
            return ""
        reason = "the balance is too small"
        for amount_sat in (sat for sat in descending_sat(view) if sat >= MIN_SPLICE_OUT_SAT):
            try:
                await driver.splice(view.channel_id, -amount_sat)
            except CallUnanswered:
                raise
            except CallFailed as refusal:
                reason = str(refusal)
                self._checks.nothing_unexpected()
            else:
                return ""
        return reason

    async def _close(self, step: m.CloseStep, channel: StoryChannel) -> None:
        async def release() -> None:
            if self._payments.held:
                await asyncio.sleep(SHUTDOWN_S)
                await self._payments.release(settle=True, within_s=ARRIVAL_S)

        async def close() -> None:
            await self._drivers[step.by].close(channel.views[step.by].channel_id, force=step.force)
            channel.is_close_accepted = True

        channel.asked_close = "force" if step.force else channel.asked_close or "cooperative"
        await all_of(close(), release())

    async def _restart(self, step: m.RestartStep) -> None:
        async with self._restarting:
            await self._before_blocks(step.blocks)
            await self._network.stop_node(step.by, kill=step.kill)
            if step.blocks:
                await self._network.chain.mine(step.blocks)
            await self._network.start_node(step.by)

    async def _confirm(self) -> None:
        async def mine() -> None:
            await self._mine(max(driver.confirmations for driver in self._drivers.values()))

        await mine()
        await self._checks.confirmed(mine)

    async def _mine(self, blocks: int) -> None:
        await self._before_blocks(blocks)
        await self._network.chain.mine(blocks)
        await self._network.sync()

    async def _before_blocks(self, blocks: int) -> None:
        """An HTLC that expires would cause a force close, and rightly so."""
        self._held_blocks = self._held_blocks + blocks if self._payments.held else 0
        if self._held_blocks > MAX_HELD_BLOCKS:
            await self._payments.release(settle=True, within_s=ARRIVAL_S)
            await self._checks.at_rest()
            self._held_blocks = 0
