"""Injects a fault right after a chosen message between a peer and the hub."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress

from msgspec import Struct

from lnsim.process.api_client import CallFailed, calls
from lnsim.process.waiting import wait_until
from lnsim.run.context import RunContext
from lnsim.scenario.stage import PeerNode, chain_of
from lnsim.scenario.workloads import BACKEND, HUB
from node.schema.channels import ChannelInfo

QUIESCENCE_ENDS = "a quiescence ends within a minute"
QUIESCENCE_S = 75.0  # BOLT 2's minute, and time for a backend that was killed meanwhile
LOOK_S = 0.25
LOCK_BLOCKS = 3  # after which nodes send splice_locked
BLOCK_S = 0.1  # for nodes to act on a block


class Interruption(Struct, frozen=True):
    """The fault `how`, `delay_s` after `message`, of which `skip` pass first. No name stands for any message."""

    how: str
    message: str
    skip: int
    delay_s: float


class Interrupter:
    """While a message is caught, nothing else passes between the two nodes, in either direction."""

    def __init__(
        self,
        context: RunContext,
        peer: PeerNode,
        close: Callable[[], Awaitable[None]],
        peer_may_lead: Callable[[], bool],
    ) -> None:
        """`close` force-closes the channel."""
        self.injected = 0
        self._context = context
        self._stage = context.stage
        self._peer = peer
        self._close = close
        self._peer_may_lead = peer_may_lead
        self._is_over = False

    @asynccontextmanager
    async def during(self, plan: Sequence[Interruption]) -> AsyncIterator[None]:
        """Inject these faults in order, as far as their messages come within the block."""
        if not plan:
            yield
            return
        await self._set(plan[0])
        watching = asyncio.create_task(self._watch(plan), name="interruptions")
        try:
            yield
            self._is_over = True
            await watching
        finally:
            watching.cancel()

    async def _set(self, wanted: Interruption) -> None:
        with suppress(CallFailed):  # it was killed
            await self._peer.call(
                "set_trap", node_id=self._stage.hub_id, message=wanted.message, skip=wanted.skip
            )

    async def _watch(self, plan: Sequence[Interruption]) -> None:
        for wanted, following in zip(plan, (*plan[1:], None), strict=True):
            caught = ""
            try:
                while (
                    not (caught := await self._peer.call("await_trap", timeout_s=LOOK_S))
                    and not self._is_over
                ):
                    pass
                if caught:
                    await self._inject(wanted, caught)
            except CallFailed:  # another fault came first
                pass
            with suppress(CallFailed):
                await self._peer.call("release_trap")
            if not caught or following is None:
                return
            await self._set(following)

    async def _inject(self, wanted: Interruption, caught: str) -> None:
        context = self._context
        self.injected += 1
        context.interruptions += 1
        context.interrupting += 1
        try:
            await asyncio.sleep(wanted.delay_s)
            self._stage.recorder.mark("fault", f"{wanted.how} after {caught} with {self._peer.name}")
            await self._fault(wanted.how)
        finally:
            context.interruptions += 1
            context.interrupting -= 1

    async def _fault(self, how: str) -> None:
        stage, peer = self._stage, self._peer
        match how:
            case "disconnect":
                await calls(peer).disconnect(node_id=stage.hub_id)
            case "frontend":
                for each in await calls(self._context.node(HUB)).peers():
                    if each["node_id"] == peer.node_id and each["frontend"]:
                        await stage.kill(each["frontend"])
            case "backend":
                await stage.kill(BACKEND)
            case "peer":
                await stage.kill(peer.name)
            case "offline":
                await peer.call("fall_silent")
                await self._mine()
                await peer.call("speak_again")
            case "blocks":
                await self._mine()
            case "stall":
                await self._stall()
            case _:
                await self._close()

    async def _mine(self) -> None:
        for _ in range(LOCK_BLOCKS):
            await chain_of(self._stage).mine(1)
            await asyncio.sleep(BLOCK_S)

    async def _stall(self) -> None:
        """Hold up the messages until the hub gives up the quiescence. Blocks would expire its HTLCs meanwhile."""
        context, quiescent = self._context, list[ChannelInfo]()

        async def has_resumed() -> bool:
            try:
                channels = await calls(context.node(HUB)).channels()
            except CallFailed:
                return False
            quiescent[:] = (
                end for end in channels if end["quiescent"] and end["node_id"] == self._peer.node_id
            )
            return not quiescent

        violations = context.ledger.violations.setdefault(QUIESCENCE_ENDS, [])
        context.block_stalls += 1
        try:
            await wait_until(
                has_resumed, QUIESCENCE_S, f"a quiescence with {self._peer.name} ends", 4 * LOOK_S
            )
        except CallFailed as failure:
            # BOLT 2's minute holds only with pending HTLCs, and the peer's user may be signing by hand
            is_idle = bool(quiescent) and not any(end["offered"] or end["received"] for end in quiescent)
            if not (is_idle and self._peer_may_lead()):
                violations.append(f"{HUB}: {failure}")
        finally:
            context.block_stalls -= 1
