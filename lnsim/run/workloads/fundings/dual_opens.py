"""The workload that opens dual-funded channels."""

import asyncio
from collections.abc import Iterator
from functools import partial

from lnsim.process.api_client import CallFailed, calls
from lnsim.process.waiting import wait_until
from lnsim.run.checks.balances import PHASE_OPEN
from lnsim.run.workloads.fundings.runner import (
    ARRIVAL_S,
    MAX_FEE_SAT,
    POLL_S,
    RBF_STEP_PER_KW,
    REST_TIMEOUT_S,
    TRIES,
    Ends,
    FundingChange,
    FundingRunner,
)
from lnsim.scenario import registry
from lnsim.scenario import workloads as wl
from lnsim.scenario.metrics import COUNTS
from lnsim.scenario.workloads import HUB
from node.schema.channels import ChannelInfo

PHASE_SIGNED = "funding_confirmed"  # it waits for that
FEERATES_PER_KW = (500, 3_000)
SPARE = 2  # times its amount: with less, other commands may have taken the funds


@registry.workload
class DualOpenRunner(FundingRunner[wl.DualOpen]):
    """Runs one `dual_open` entry."""

    prefix = "dual_opens"
    counters = tuple(f"dual_opens.{figure}" for figure in COUNTS["dual_opens"])
    messages = wl.OPEN_MESSAGES

    async def _begin(self, change: FundingChange) -> bool:
        by = self._draw.choice((HUB, "peer")) if self._spec.by == "any" else self._spec.by
        change.initiator = HUB if by == HUB else change.peer.name
        change.feerate_per_kw = self._draw.randint(*FEERATES_PER_KW)
        known = await self._channel_ids(change)
        for _ in range(TRIES):
            await self._ask(change, partial(self._open, change), partial(self._lacks_funds, change))
            # a call that broke off may have had its effect
            if new := await self._channel_ids(change) - known:
                change.channel_id = change.channel_id or min(new)
                self._ledger.opened.add(change.channel_id)
                return True
        return False

    async def _channel_ids(self, change: FundingChange) -> set[str]:
        """The channels that both nodes have signed, once they are connected and sign no other. Raises CallFailed."""
        found = set[str]()

        async def is_at_rest() -> bool:
            hub_id, hub = self._stage.hub_id, calls(self._context.node(HUB))
            try:
                await calls(change.peer).connect(node_id=hub_id, address=self._stage.hub_address)
                ours = [each for each in await hub.channels() if each["node_id"] == change.peer.node_id]
                theirs = [each for each in await calls(change.peer).channels() if each["node_id"] == hub_id]
                live = [each for each in (*ours, *theirs) if each["channel_id"] not in self._ledger.closed]
                # the peer may not know yet that its frontend was killed
                if not live and not any(
                    each["connected"] for each in await hub.peers() if each["node_id"] == change.peer.node_id
                ):
                    return False
            except CallFailed:
                return False
            found.clear()
            found.update({each["channel_id"] for each in ours} & {each["channel_id"] for each in theirs})
            return all(
                each["phase"] in (PHASE_SIGNED, PHASE_OPEN) and each["link"] == "online" for each in live
            )

        await wait_until(is_at_rest, REST_TIMEOUT_S, "connected, with no open under way", POLL_S)
        return found

    async def _open(self, change: FundingChange) -> None:
        node_id = self._ledger.node_ids[change.other(change.initiator)]
        made = await calls(self._context.node(change.initiator)).open(
            node_id=node_id,
            funding_sat=self._spec.capacity_sat,
            announce=self._draw.random() < 1 / 2,
            feerate_per_kw=change.feerate_per_kw,
        )
        change.channel_id = made["channel_id"]
        self._count("signed")
        await self._signed(change, made["funding_txid"])

    async def _lacks_funds(self, change: FundingChange) -> bool:
        free_sat = (await calls(self._context.node(change.initiator)).wallet())["free_sat"]
        return free_sat < SPARE * self._spec.capacity_sat

    async def _bump(self, change: FundingChange, by: str, feerate_per_kw: int | None) -> None:
        change.feerate_per_kw = feerate_per_kw or change.feerate_per_kw + RBF_STEP_PER_KW // 2

        async def command() -> None:
            api = calls(self._context.node(by))
            made = await api.bumpopen(change.channel_id, change.feerate_per_kw, max_fee_sat=MAX_FEE_SAT)
            self._count("bumped")
            await self._signed(change, made["funding_txid"])

        async def is_excused() -> bool:
            """An acceptor that adds nothing has nothing to pay the fee with."""
            ends = await self._ends(change)
            return by != change.initiator or ends is None or any(each["depth"] for each in ends)

        if self._spec.bump_by != "initiator":  # the other side's tx_signatures may still be on its way
            await asyncio.sleep(ARRIVAL_S)
        await self._channel_ids(change)
        if change.channel_id not in self._ledger.closed:
            await self._ask(change, command, is_excused)

    def _is_pending(self, end: ChannelInfo) -> bool:
        return not end["usable"]

    def _verify(self, change: FundingChange, ends: Ends) -> Iterator[str]:
        opener, acceptor = ends if change.initiator == HUB else ends[::-1]
        self._count("matched", bool(acceptor["contributed_sat"]))
        if opener["funding_txid"] != acceptor["funding_txid"]:
            yield "its ends use different fundings"
        added_sat = opener["capacity_sat"] - (acceptor["contributed_sat"] or 0)
        if not opener["contributed_sat"] == added_sat == self._spec.capacity_sat:
            yield f"its opener was to add {self._spec.capacity_sat:,} sat, and has added {added_sat:,} sat"
