"""The course that splices and dual-funded opens share: the command, RBF, the block that confirms one, and a close."""

import asyncio
from abc import abstractmethod
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from typing import TypeVar

from msgspec import Struct
from msgspec.structs import replace

from lnsim.process.api_client import CallFailed, calls
from lnsim.process.waiting import wait_until
from lnsim.run.checks.balances import PHASE_FORCED
from lnsim.run.context import RepeatingRunner
from lnsim.run.host import host_of
from lnsim.run.workloads.force_closes import force_close
from lnsim.run.workloads.fundings.interruptions import Interrupter, Interruption
from lnsim.scenario import rules
from lnsim.scenario import workloads as wl
from lnsim.scenario.model import FieldErrors, Scenario
from lnsim.scenario.rules import CLOSERS, Capability, Need
from lnsim.scenario.stage import PeerNode, chain_of
from lnsim.scenario.workloads import HUB
from node.schema.channels import ChannelInfo

WORKS = "valid splices and dual-funded opens succeed, as their calls report"
COMMITMENT = "commitment"  # among the transactions that a block may take
TRIES = 3
RBF_STEP_PER_KW = 1_000
MAX_FEE_SAT = 100_000
REST_TIMEOUT_S = 120.0  # for both ends to be back after a fault
MAX_BLOCKS = 12  # that it mines for one funding: full blocks may not take it
BLOCK_S = 0.25
POLL_S = 0.1
ARRIVAL_S = 0.1  # by which a message has been received and stored
ABORT_S = 1.0  # by which a tx_abort has been answered
SECOND_FAULT_SHARE = 0.3  # of interruptions: the retransmission is interrupted too
MAX_SKIPPED = {"batch": 12, "channel_reestablish": 5, "tx_add_input": 2, "tx_add_output": 2, "tx_complete": 4}
# Beside these, a node has no reason to refuse a command.
HARMLESS = wl.Payments | wl.Hodl | wl.Negotiated | wl.SlowDisk

F = TypeVar("F", wl.Splice, wl.DualOpen)
Ends = tuple[ChannelInfo, ChannelInfo]  # the hub's, and the peer's


class FundingChange(Struct, eq=False):
    """One splice or open, with its RBF attempts."""

    peer: PeerNode
    channel_id: str = ""
    initiator: str = ""
    peer_may_lead: bool = False  # the latest splice or RBF attempt was asked of the peer
    former_txid: str | None = None  # of the funding that a splice spends
    feerate_per_kw: int = 0  # of the latest attempt, if its call has answered
    candidates: dict[str, str] = {}  # the signed transactions in hex, by txid, oldest first
    capacities_sat: dict[str, int] = {}  # by txid, as the calls have reported them
    is_aborting: bool = False  # its last command has failed, and a tx_abort may be on its way

    def other(self, name: str) -> str:
        return self.peer.name if name == HUB else HUB


class FundingRunner(RepeatingRunner[F]):
    """A peer takes part in one change at a time. `prefix` is that of the metrics."""

    chance = "whose channel"
    prefix: str
    messages: tuple[str, ...]  # after which it may be interrupted
    ends_sessions = True

    @staticmethod
    def field_needs(workload: F) -> Iterator[Need]:
        if workload.confirms == "commitment":
            yield Need(Capability.SIMULATION, "confirms", "commitment")
        if "peer" in workload.interruptions:
            yield Need(Capability.HOST_STATE, "interruptions", "peer")

    @staticmethod
    def errors(workload: F, scenario: Scenario) -> FieldErrors:
        is_splice = isinstance(workload, wl.Splice)
        yield from rules.simulated_group(workload.group, scenario)
        yield from rules.one_of("by", workload.by, (*CLOSERS, "both") if is_splice else CLOSERS)
        yield from rules.one_of("bump_by", workload.bump_by, ("initiator", "other", "any"))
        yield from rules.one_of("confirms", workload.confirms, ("latest", "replaced", "commitment"))
        yield from rules.one_of("close_when", workload.close_when, ("pending", "confirmed", "locked"))
        if workload.close is not None:
            yield from rules.one_of(
                "close", workload.close, (wl.HUB, "peer", "breach") if is_splice else (wl.HUB, "peer")
            )
        elif workload.close_when != "locked":
            yield "close_when", "nobody closes; set close, or leave close_when out"
        if workload.confirms == "replaced" and not workload.bumps:
            yield "confirms", "nothing is replaced; set bumps to 1 or more"
        is_closed_early = (
            is_splice and workload.close in (wl.HUB, "peer") and workload.close_when == "pending"
        )
        if workload.confirms == "commitment" and not is_closed_early:
            yield "confirms", "commitment needs a splice with close: hub or peer, and close_when: pending"
        for how in workload.interruptions:
            yield from rules.one_of("interruptions", how, wl.INTERRUPTIONS)
        for message in workload.after:
            yield from rules.one_of("after", message, wl.SPLICE_MESSAGES if is_splice else wl.OPEN_MESSAGES)
        if not workload.interruptions and (workload.after or workload.after_each_message):
            yield "interruptions", f"name what happens after the message: {', '.join(wl.INTERRUPTIONS)}"
        if workload.after and workload.after_each_message:
            yield "after", "after_each_message takes every message; leave one of the two out"
        if isinstance(workload, wl.Splice):
            yield from rules.one_of("direction", workload.direction, ("in", "out", "any"))
            if workload.amount_sat[0] > workload.amount_sat[1]:
                yield "amount_sat", "the smaller amount first"

    @staticmethod
    def milder(workload: F) -> Iterator[F]:
        if workload.interruptions:
            yield replace(workload, interruptions=(), after=(), after_each_message=False)
        if workload.bumps:
            yield replace(workload, bumps=workload.bumps - 1)

    @abstractmethod
    async def _begin(self, change: FundingChange) -> bool:
        """Negotiate the first transaction. Returns whether there is one."""

    @abstractmethod
    async def _bump(self, change: FundingChange, by: str, feerate_per_kw: int | None) -> None: ...

    @abstractmethod
    def _is_pending(self, end: ChannelInfo) -> bool:
        """Whether this end still waits for blocks, or for the other end to have seen them."""

    @abstractmethod
    def _verify(self, change: FundingChange, ends: Ends) -> Iterator[str]:
        """How the completed change differs from what its calls reported."""

    async def _use(self, change: FundingChange) -> None:
        """Pay over the channel, if it can be used before the change is complete."""

    async def _breach(self, change: FundingChange, txid: str) -> None:
        """Confirm a revoked commitment of the peer on this funding, or on the current one."""

    async def _act(self) -> None:
        spec = self._spec
        if not spec.after_each_message:
            await self._once(self._interruptions())
            return
        async with self._context.each_message:  # another entry's faults would cut its splices short
            for how in spec.interruptions:
                for skip in count():
                    if not await self._once([Interruption(how, "", skip, ARRIVAL_S)]):
                        break

    def _interruptions(self) -> list[Interruption]:
        spec, draw = self._spec, self._draw
        if not spec.interruptions:
            return []
        usual = [each for each in self.messages if spec.bumps or "rbf" not in each]
        messages = [draw.choice(spec.after or usual)]
        if draw.random() < SECOND_FAULT_SHARE:
            messages.append(
                draw.choice(("channel_reestablish", "channel_reestablish", "tx_signatures", "tx_abort"))
            )
        return [
            Interruption(
                draw.choice(spec.interruptions),
                message,
                draw.randint(0, MAX_SKIPPED.get(message, 0 if message in wl.SENT_ONCE else 1))
                + (
                    2 * draw.randint(0, spec.bumps)
                    if message in ("commitment_signed", "tx_signatures")
                    else 0
                ),
                draw.choice((0.0, draw.uniform(0.0, ARRIVAL_S / 2), ARRIVAL_S)),
            )
            for message in messages
        ]

    async def _once(self, plan: list[Interruption]) -> bool:
        """Returns whether it was interrupted."""
        context = self._context
        peers = [each for each in context.whole(self._spec.group) if each.name not in context.negotiating]
        if not peers:
            return False
        change = FundingChange(self._draw.choice(peers))
        interrupter = Interrupter(
            context, change.peer, partial(self._close, change, "any"), lambda: change.peer_may_lead
        )
        context.negotiating.add(change.peer.name)
        self._ledger.negotiators.update((HUB, change.peer.name))
        try:
            async with interrupter.during(plan):
                await self._change(change)
        except CallFailed as error:  # the checks at the end of the run tell whether the channel goes on
            self._recorder.fail(f"{self._spec.__struct_config__.tag}: {error}")
        finally:
            context.negotiating.discard(change.peer.name)
        self._count("interrupted", interrupter.injected)
        return interrupter.injected > 0

    async def _change(self, change: FundingChange) -> None:
        spec = self._spec
        is_staged = spec.confirms != "latest" or spec.reorg or spec.close_when != "locked"
        with self._without_blocks(is_staged):
            if not await self._begin(change):
                return
            for _ in range(spec.bumps):
                other = change.other(change.initiator)
                by = self._draw.choice((change.initiator, other)) if spec.bump_by == "any" else spec.bump_by
                faster_per_kw = self._draw.choice(
                    (None, change.feerate_per_kw + RBF_STEP_PER_KW if change.feerate_per_kw else None)
                )
                await self._bump(
                    change, {"initiator": change.initiator, "other": other}.get(by, by), faster_per_kw
                )
            await self._use(change)
            if is_staged:
                async with self._context.exclusive:
                    await self._stage_blocks(change)
        if (ends := await self._complete(change)) is None:
            return
        self._count("completed")
        self._violations.extend(
            f"channel {change.channel_id[:8]}: {each}" for each in self._verify(change, ends)
        )
        if spec.close is not None and spec.close_when == "locked":
            async with self._context.exclusive:
                await self._end(change, "")

    @contextmanager
    def _without_blocks(self, is_wanted: bool) -> Iterator[None]:
        self._context.block_stalls += is_wanted
        try:
            yield
        finally:
            self._context.block_stalls -= is_wanted

    # commands

    async def _ask(
        self,
        change: FundingChange,
        command: Callable[[], Awaitable[None]],
        is_excused: Callable[[], Awaitable[bool]],
    ) -> None:
        """Run a command. Its refusal is a violation if nothing disturbed it, and it has no excuse."""
        context = self._context
        interruptions, was_calm = context.interruptions, not context.interrupting
        was_aborting, change.is_aborting = change.is_aborting, False
        try:
            await command()
        except CallFailed as error:
            change.is_aborting = True
            self._count("refused")
            self._recorder.fail(f"{self._spec.__struct_config__.tag}: {error}")
            is_calm = was_calm and all(isinstance(each, HARMLESS) for each in self._stage.scenario.workloads)
            with suppress(CallFailed):  # a node that does not answer was killed
                if is_calm and not await is_excused() and interruptions == context.interruptions:
                    if was_aborting:
                        await asyncio.sleep(ABORT_S)
                        change.is_aborting = False
                        await self._ask(change, command, is_excused)
                    else:
                        self._violations.append(f"with {change.peer.name}: {error}")

    async def _signed(self, change: FundingChange, txid: str) -> None:
        with suppress(CallFailed):  # a mempool takes a replacement only if it pays enough more
            change.candidates[txid] = await chain_of(self._stage).transaction(txid)

    async def _ends(self, change: FundingChange) -> Ends | None:
        """None if either node lacks the channel. Raises CallFailed."""
        found = [
            each
            for name in (HUB, change.peer.name)
            for each in await calls(self._context.node(name)).channels()
            if each["channel_id"] == change.channel_id
        ]
        return (found[0], found[1]) if len(found) == 2 else None

    async def _when(self, change: FundingChange, holds: Callable[[Ends], bool], what: str) -> Ends | None:
        """Wait for a state of both ends. None once the run has closed the channel. Raises CallFailed."""
        ends: Ends | None = None

        async def is_reached() -> bool:
            nonlocal ends
            try:
                ends = await self._ends(change)
            except CallFailed:
                return False
            return change.channel_id in self._ledger.closed or (ends is not None and holds(ends))

        await wait_until(is_reached, REST_TIMEOUT_S, what, POLL_S)
        return None if change.channel_id in self._ledger.closed else ends

    # blocks

    async def _stage_blocks(self, change: FundingChange) -> None:
        """Confirm the chosen transaction, perhaps after another that a reorg takes back, and close on the way."""
        spec, txids = self._spec, list(change.candidates)
        if not txids or change.channel_id in self._ledger.closed:
            return
        is_breach, when = spec.close == "breach", spec.close_when if spec.close else ""
        chosen = {"latest": txids[-1], "replaced": txids[0]}.get(spec.confirms, COMMITMENT)
        if when == "pending" and not is_breach:
            await self._end(change, "")
            txids.append(COMMITMENT)
        if spec.reorg:
            await self._confirm(
                change, self._draw.choice([each for each in txids if each != chosen] or txids)
            )
            if when == "confirmed" and not is_breach:
                await self._end(change, "")
            self._mark("reorg of 1 with a funding")
            await chain_of(self._stage).reorg(1, empty=True)
            await asyncio.sleep(self._draw.choice((0.0, BLOCK_S)))
        if is_breach and when == "pending":
            await self._end(change, "")
            return
        await self._confirm(change, chosen)
        if when == "confirmed":
            await self._end(change, chosen)

    async def _confirm(self, change: FundingChange, txid: str) -> None:
        with suppress(CallFailed):  # another block came first, or it spends an unconfirmed output
            if txid != COMMITMENT:
                await chain_of(self._stage).mine_only([change.candidates[txid]])
            elif self._stage.scenario.modes == ("world",):
                closer = HUB if self._spec.close == HUB else change.peer.name
                host_of(self._stage).mine_commitment(closer, change.channel_id)
        await asyncio.sleep(self._draw.choice((0.0, BLOCK_S, BLOCK_S)))

    async def _complete(self, change: FundingChange) -> Ends | None:
        """Wait until both ends use the new funding, and mine if nobody else does. Raises CallFailed."""
        scenario, mined = self._stage.scenario, 0
        while mined <= MAX_BLOCKS:
            ends = await self._when(change, _are_online, "both ends online")
            if ends is None or not any(map(self._is_pending, ends)):
                return ends
            is_late = self._context.clock.now_s() > scenario.duration_s
            if (
                is_late or scenario.topology.chain.block_interval_s is None
            ) and not self._context.block_stalls:
                await chain_of(self._stage).mine(1)
                mined += 1
            await asyncio.sleep(BLOCK_S)
        raise CallFailed(f"not complete after {MAX_BLOCKS} blocks")

    # closes

    async def _end(self, change: FundingChange, txid: str) -> None:
        if self._spec.close != "breach":
            await self._close(change, self._spec.close or "any")
        elif change.channel_id not in self._ledger.closed:
            await self._breach(change, txid)

    async def _close(self, change: FundingChange, by: str) -> None:
        if change.channel_id and change.channel_id not in self._ledger.closed:
            by_hub = by == HUB or (by == "any" and self._draw.random() < 1 / 2)
            await force_close(self._context, change.peer, change.channel_id, by_hub=by_hub)
            await asyncio.sleep(ARRIVAL_S)

    @property
    def _violations(self) -> list[str]:
        return self._ledger.violations.setdefault(WORKS, [])

    def _count(self, figure: str, by: int = 1) -> None:
        self._recorder.count(f"{self.prefix}.{figure}", by)


def _are_online(ends: Ends) -> bool:
    return all(each["link"] == "online" or each["phase"] == PHASE_FORCED for each in ends)
