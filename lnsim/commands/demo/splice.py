"""The demo's splice, slow enough to watch: a channel grows or shrinks while it carries payments."""

import asyncio
from collections.abc import Callable

from lnsim.commands.demo.options import CAPACITY_SAT
from lnsim.process.api_client import CallFailed, calls
from lnsim.run.checks.ledger import ExpectedBalances
from lnsim.scenario.model import OURS
from lnsim.scenario.stage import Stage, chain_of
from lnsim.scenario.workloads import HUB
from node.errors import Refused
from node.schema.channels import ChannelInfo
from node.schema.splicing import SpliceResult

IN_SAT = CAPACITY_SAT // 2
BLOCK_S = 1.0
MAX_BLOCKS = 30


class SpliceDemo:
    """Runs one splice at a time. The hub adds to a channel, and the next time takes some of that out again."""

    def __init__(self, stage: Stage, say: Callable[[str, str], None]) -> None:
        self._stage = stage
        self._say = say
        self._grown = ""  # the channel that the next splice shrinks
        self._is_busy = False
        self._task: asyncio.Task[None] | None = None

    async def begin(self, ledger: ExpectedBalances) -> tuple[str, SpliceResult]:
        """Returns the peer's name and the splice, once that is broadcast. Raises Refused, CallFailed."""
        if self._is_busy:
            raise Refused("the last splice is not locked yet")
        self._is_busy = True
        try:
            name, result = await self._splice(ledger)
        except BaseException:
            self._is_busy = False
            raise
        self._say("info", f"splice of {name}'s channel: {result['amount_sat']:+,} sat")
        self._task = asyncio.create_task(self._confirm(ledger, name, result), name="splice")
        return name, result

    async def finish(self) -> None:
        """Wait for a pending splice to lock, before the final balances are read."""
        if self._task is not None:
            await asyncio.wait({self._task})

    async def _splice(self, ledger: ExpectedBalances) -> tuple[str, SpliceResult]:
        groups = (group for group in self._stage.groups.values() if group.spec.implementation == OURS)
        names = {node.node_id: node.name for group in groups for node in group.nodes}
        hub = calls(ledger.nodes[HUB])
        usable = [each for each in await hub.channels() if each["usable"] and each["node_id"] in names]
        if not usable:
            raise Refused("no channel is usable")
        grown = next((each for each in usable if each["channel_id"] == self._grown), None)
        channel = grown or min(usable, key=lambda each: each["local_msat"])
        amount_sat = IN_SAT if grown is None else -min(IN_SAT, grown["spendable_msat"] // 1_000) // 2
        self._grown = channel["channel_id"] if grown is None else ""
        ledger.negotiators.add(HUB)
        return names[channel["node_id"]], await hub.splice(channel["channel_id"], amount_sat)

    async def _confirm(self, ledger: ExpectedBalances, name: str, result: SpliceResult) -> None:
        try:
            for _ in range(MAX_BLOCKS):
                await asyncio.sleep(BLOCK_S)
                channel = await _channel(ledger, result["channel_id"])
                if channel is not None and not channel["splices"]:
                    if channel["funding_txid"] == result["txid"]:
                        self._say("good", f"splice locked: {channel['capacity_sat']:,} sat with {name}")
                    return
                await chain_of(self._stage).mine(1)
        except CallFailed as error:
            self._say("bad", f"after the splice: {error}")
        finally:
            self._is_busy = False


async def _channel(ledger: ExpectedBalances, channel_id: str) -> ChannelInfo | None:
    """None while the backend is down."""
    try:
        channels = await calls(ledger.nodes[HUB]).channels()
    except CallFailed:
        return None
    return next((each for each in channels if each["channel_id"] == channel_id), None)
