"""The workload that splices funds into and out of channels."""

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from functools import partial

from lnsim.process.api_client import CallFailed, calls
from lnsim.process.waiting import all_of, wait_until
from lnsim.run.checks import afterwards
from lnsim.run.checks.balances import PHASE_OPEN
from lnsim.run.workloads.fundings.runner import (
    MAX_FEE_SAT,
    POLL_S,
    REST_TIMEOUT_S,
    TRIES,
    Ends,
    FundingChange,
    FundingRunner,
)
from lnsim.scenario import registry
from lnsim.scenario import workloads as wl
from lnsim.scenario.metrics import COUNTS
from lnsim.scenario.stage import chain_of
from lnsim.scenario.workloads import HUB
from node.schema.channels import ChannelInfo
from node.schema.splicing import SpliceResult

MIN_OUT_SAT = 1_000
FEE_ROOM_SAT = (
    4_000  # a splice-out of the whole balance leaves up to this much, so its fee may or may not fit
)
SPARE = 2  # times its amount: with less, payments or other commands may have taken the funds
ELSEWHERE_SHARE = 0.3  # of the hub's splice-outs: they pay another peer
PAY_S = 2.0  # that a payment is waited for
REMEMBER_S = 0.02


@registry.workload
class SpliceRunner(FundingRunner[wl.Splice]):
    """Runs one `splice` entry."""

    prefix = "splices"
    counters = tuple(f"splices.{figure}" for figure in COUNTS["splices"])
    messages = wl.SPLICE_MESSAGES

    async def _begin(self, change: FundingChange) -> bool:
        channels = await calls(change.peer).channels()
        usable = [
            each["channel_id"]
            for each in channels
            if each["phase"] == PHASE_OPEN
            and each["node_id"] == self._stage.hub_id
            and each["channel_id"] not in self._ledger.closed
        ]
        if not usable:
            return False
        change.channel_id, change.initiator = self._draw.choice(usable), HUB
        for _ in range(TRIES):
            if (ends := await self._at_rest(change)) is None:
                return False
            if any(each["splices"] for each in ends):  # a call that broke off has had its effect
                return True
            change.former_txid = ends[0]["funding_txid"]
            by = self._draw.choice((HUB, "peer")) if self._spec.by == "any" else self._spec.by
            both = {HUB: ends[0], change.peer.name: ends[1]}
            names = list(both) if by == "both" else [HUB if by == HUB else change.peer.name]
            change.initiator, change.peer_may_lead = names[0], change.peer.name in names
            await all_of(*(self._splice(change, name, both[name]) for name in names))
            if change.capacities_sat:
                return True
        return False

    async def _at_rest(self, change: FundingChange) -> Ends | None:
        return await self._when(change, _are_at_rest, "both ends usable and not quiescent")

    async def _splice(self, change: FundingChange, name: str, end: ChannelInfo) -> None:
        spec, draw, api = self._spec, self._draw, calls(self._context.node(name))
        amount_sat, address = draw.randint(*spec.amount_sat), ""
        if spec.direction == "out" or (spec.direction == "any" and draw.random() < 1 / 2):
            most_sat = end["spendable_msat"] // 1_000 - draw.randint(0, FEE_ROOM_SAT)
            amount_sat = -max(MIN_OUT_SAT, min(amount_sat, most_sat))
            address = await self._address_elsewhere(change) if name == HUB else ""

        async def command() -> None:
            result = await api.splice(change.channel_id, amount_sat, address=address, max_fee_sat=MAX_FEE_SAT)
            change.initiator = name
            self._count("signed")
            added_sat = result["capacity_sat"] - end["capacity_sat"]
            if added_sat != amount_sat - (result["fee_sat"] if amount_sat < 0 else 0) and spec.by != "both":
                self._violations.append(f"{name}: a splice of {amount_sat:+,} sat adds {added_sat:+,} sat")
            await self._note(change, result)

        async def is_excused() -> bool:
            if amount_sat > 0:
                has_sat = (await api.wallet())["free_sat"]
            else:
                ends = await self._ends(change) or (end, end)
                has_sat = min(end["spendable_msat"], ends[name != HUB]["spendable_msat"]) // 1_000
            return spec.by == "both" or has_sat < SPARE * (abs(amount_sat) + FEE_ROOM_SAT)

        await self._ask(change, command, is_excused)

    async def _address_elsewhere(self, change: FundingChange) -> str:
        others = [each for each in self._context.whole(self._spec.group) if each is not change.peer]
        if not others or self._draw.random() >= ELSEWHERE_SHARE:
            return ""
        payee = self._draw.choice(others)
        address = (await calls(payee).newaddress())["address"]
        self._ledger.withdrawals[address] = payee.name
        return address

    async def _note(self, change: FundingChange, result: SpliceResult) -> None:
        change.capacities_sat[result["txid"]] = result["capacity_sat"]
        change.feerate_per_kw = result["feerate_per_kw"]
        await self._signed(change, result["txid"])

    async def _bump(self, change: FundingChange, by: str, feerate_per_kw: int | None) -> None:
        async def command() -> None:
            api = calls(self._context.node(by))
            result = await api.bumpsplice(
                change.channel_id, feerate_per_kw=feerate_per_kw, max_fee_sat=MAX_FEE_SAT
            )
            self._count("bumped")
            await self._note(change, result)

        async def is_excused() -> bool:
            """The other side's share of the fee is not the bumper's to raise, and a balance may not cover its own."""
            ends = await self._ends(change)
            if by != change.initiator or self._spec.bump_by != "initiator" or ends is None:
                return True
            return not _is_unconfirmed(ends) or ends[by != HUB]["spendable_msat"] < 1_000 * MAX_FEE_SAT

        if (ends := await self._at_rest(change)) is not None and _is_unconfirmed(ends):
            change.peer_may_lead = by != HUB
            await self._ask(change, command, is_excused)

    async def _use(self, change: FundingChange) -> None:
        """A payment. Before a breach there is one each way, and the peer saves the commitments with their HTLCs."""
        if await self._at_rest(change) is None:
            return
        is_breach = self._spec.close == "breach"
        saving = asyncio.create_task(self._remember(change)) if is_breach else None
        try:
            for payer in self._draw.sample((HUB, change.peer.name), 2)[: 1 + is_breach]:
                await self._context.background.attend([self._pay(change, payer)], "payment", PAY_S)
        finally:
            if saving is not None:
                saving.cancel()

    async def _pay(self, change: FundingChange, payer: str) -> None:
        """A second try follows a disconnection, which drops an HTLC that is not signed yet."""
        pay = partial(afterwards.pay, self._ledger, payer, change.other(payer), change.channel_id)
        try:
            if not await pay() or (await self._at_rest(change) and not await pay()):
                self._count("payments")
        except CallFailed:  # its HTLC waits for blocks, in a channel that was closed
            self._ledger.unknown(payer)

    async def _remember(self, change: FundingChange) -> None:
        with suppress(CallFailed):
            while True:
                await change.peer.call("remember")
                await asyncio.sleep(REMEMBER_S)

    async def _breach(self, change: FundingChange, txid: str) -> None:
        peer, channel_id = change.peer, change.channel_id
        try:
            revoked = await peer.call("revoked", channel_id=channel_id, funding_txid=txid)
            await chain_of(self._stage).mine_only([revoked["tx"]])
        except CallFailed:  # no payment has revoked one, or another funding has confirmed
            self._recorder.count("closes.nothing_to_steal")
            return
        self._ledger.cheated(
            peer.name, channel_id, revoked["stake_msat"], revoked["txid"], revoked["unsettled"]
        )
        self._mark(f"{peer.name} publishes a revoked commitment")
        self._recorder.count("closes.cheated")
        # until then, another workload's reorg could undo the breach unseen, and leave the channel open
        await wait_until(
            partial(self._has_seen_close, channel_id), REST_TIMEOUT_S, "the breach is seen", POLL_S
        )

    async def _has_seen_close(self, channel_id: str) -> bool:
        try:
            closes = (await calls(self._context.node(HUB)).closes())["closes"]
        except CallFailed:
            return False
        return any(each["channel_id"] == channel_id and each["depth"] for each in closes)

    def _is_pending(self, end: ChannelInfo) -> bool:
        return bool(end["splices"])

    def _verify(self, change: FundingChange, ends: Ends) -> Iterator[str]:
        ours, theirs = ((each["funding_txid"], each["capacity_sat"]) for each in ends)
        if ours != theirs:
            yield f"its ends have locked different fundings, of {ours[1]:,} and {theirs[1]:,} sat"
        if change.capacities_sat and ours[0] == change.former_txid:
            yield "a splice was reported as signed, and is forgotten"
        if (reported_sat := change.capacities_sat.get(ours[0] or "", ours[1])) != ours[1]:
            yield f"a splice was reported with {reported_sat:,} sat, and has {ours[1]:,} sat"


def _are_at_rest(ends: Ends) -> bool:
    is_signing = any(splice["state"] == "signing" for each in ends for splice in each["splices"])
    return not is_signing and all(each["usable"] and not each["quiescent"] for each in ends)


def _is_unconfirmed(ends: Ends) -> bool:
    return all(each["splices"] and not any(splice["depth"] for splice in each["splices"]) for each in ends)
