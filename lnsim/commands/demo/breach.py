"""The demo's breach, slow enough to watch: a revoked commitment, the penalty, and a new channel."""

import asyncio
import contextlib
from collections import Counter
from collections.abc import Callable, Mapping
from typing import Any

from msgspec.structs import replace

from lnsim.chain.model import DEPTH
from lnsim.commands.demo.options import CAPACITY_SAT
from lnsim.commands.view.scene import BreachState
from lnsim.process.api_client import CallFailed, calls
from lnsim.process.waiting import wait_until
from lnsim.run.checks.ledger import ExpectedBalances
from lnsim.scenario.model import OURS
from lnsim.scenario.stage import PeerNode, Stage, chain_of
from lnsim.scenario.workloads import HUB
from node.errors import Refused
from node.schema.closing import SweepInfo

REMEMBER_S = 0.5
PACE_S = 3.0  # between what is to be seen
CLAIM_TIMEOUT_S = 20.0
SAT = 1_000  # msat


class BreachDemo:
    """Runs one breach at a time. The view shows it until the breaching peer has a channel again."""

    def __init__(self, stage: Stage, now_s: Callable[[], float], say: Callable[[str, str], None]) -> None:
        self.breach: BreachState | None = None
        self._stage = stage
        self._now_s = now_s
        self._say = say
        self._task: asyncio.Task[None] | None = None

    def _peers(self) -> list[PeerNode]:
        groups = self._stage.groups.values()
        return [node for group in groups if group.spec.implementation == OURS for node in group.nodes]

    async def remember(self) -> None:
        """Have every peer save its most favourable state, until cancelled."""
        while True:
            with contextlib.suppress(CallFailed):
                await asyncio.gather(*(peer.call("remember") for peer in self._peers()))
            await asyncio.sleep(REMEMBER_S)

    async def begin(self, ledger: ExpectedBalances) -> BreachState:
        """The peer with the most at stake publishes a revoked commitment. Raises Refused."""
        if self.breach is not None:
            raise Refused(f"{self.breach.breacher} is still being penalized")
        self._ledger = ledger
        channels = await calls(self._ledger.nodes[HUB]).channels()
        stakes = Counter({c["node_id"]: c["remote_msat"] for c in channels if c["usable"]})
        peers = {peer.node_id: peer for peer in self._peers()}
        for node_id, _ in stakes.most_common():
            if self.breach is None and node_id in peers:
                with contextlib.suppress(CallFailed):  # its newest state is its best one
                    loot = await peers[node_id].call("cheat")
                    return self._began(peers[node_id], loot)
        raise Refused("no peer has a revoked state worth more than its current one; wait for some payments")

    def _began(self, breacher: PeerNode, loot: Mapping[str, Any]) -> BreachState:
        self._ledger.cheated(
            breacher.name, loot["channel_id"], loot["stake_msat"], loot["txid"], loot["unsettled"]
        )
        self.breach = BreachState(
            breacher=breacher.name,
            began_s=self._now_s(),
            claimed_sat=loot["claimed_msat"] // SAT,
            stake_sat=loot["stake_msat"] // SAT,
            capacity_sat=loot["capacity_sat"],
        )
        had, wants = self.breach.stake_sat // 1_000, self.breach.claimed_sat // 1_000
        self._say("bad", f"{breacher.name} cheats: had {had}k sat, claims {wants}k")
        self._task = asyncio.create_task(self._follow(breacher, loot["channel_id"]), name="theft")
        return self.breach

    async def finish(self) -> None:
        """Wait for a running breach to end, before the final balances are read."""
        if self._task is not None:
            await asyncio.wait({self._task})

    async def _follow(self, breacher: PeerNode, channel_id: str) -> None:
        try:
            await self._punish(breacher, channel_id)
            await asyncio.sleep(PACE_S)
            await self._begin_anew(breacher)
        except CallFailed as error:
            self._say("bad", f"after the breach: {error}")
        finally:
            self.breach = None

    async def _punish(self, breacher: PeerNode, channel_id: str) -> None:
        """Mine one block for the breach, and one for the penalty."""
        assert self.breach is not None
        await asyncio.sleep(PACE_S)
        self._say("info", f"block {await chain_of(self._stage).mine(1)} confirms the breach")
        claims: list[SweepInfo] = []

        async def are_out() -> bool:
            claims[:] = await self._claims(channel_id)
            return bool(claims) and all(claim["txid"] for claim in claims)

        await wait_until(are_out, CLAIM_TIMEOUT_S, "penalties are out")
        seized_sat = sum(claim["sat"] for claim in claims)
        await asyncio.sleep(PACE_S)
        await chain_of(self._stage).mine(1)

        async def are_taken() -> bool:
            return not await self._claims(channel_id)

        await wait_until(are_taken, CLAIM_TIMEOUT_S, "penalties are in a block")
        self.breach = replace(self.breach, seized_sat=seized_sat, seized_s=self._now_s())
        self._say("good", f"penalty: {seized_sat:,} sat taken, {breacher.name} has 0")

    async def _claims(self, channel_id: str) -> list[SweepInfo]:
        closes = (await calls(self._ledger.nodes[HUB]).closes())["closes"]
        return [claim for close in closes if close["channel_id"] == channel_id for claim in close["claims"]]

    async def _begin_anew(self, breacher: PeerNode) -> None:
        """Open a new channel from the breaching peer, which has funds left, so that it stays in the diagram."""
        half_msat = CAPACITY_SAT * SAT // 2
        hub_id = self._stage.hub_id
        made = await calls(breacher).open(
            node_id=hub_id, funding_sat=CAPACITY_SAT, push_msat=half_msat, announce=True
        )
        self._ledger.opened.add(made["channel_id"])
        self._ledger.pushed(breacher.name, half_msat)
        await chain_of(self._stage).mine(DEPTH)

        async def usable() -> bool:
            return any(c["usable"] for c in await calls(breacher).channels())

        await wait_until(usable, CLAIM_TIMEOUT_S, "a new channel")
        self._say("info", f"{breacher.name} has a new channel")
