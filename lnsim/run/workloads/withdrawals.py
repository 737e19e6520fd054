"""On-chain withdrawals as a workload: they may take everything but the anchor reserve."""

import asyncio
from collections.abc import Awaitable
from contextlib import suppress

from lnsim.process.api_client import CallFailed, calls
from lnsim.run.context import RepeatingRunner
from lnsim.run.host import StageWithHost
from lnsim.scenario import registry, rules
from lnsim.scenario.check import needs
from lnsim.scenario.metrics import COUNTS
from lnsim.scenario.model import FieldErrors, Scenario
from lnsim.scenario.workloads import HUB, FeeMarket, Withdraw
from node.schema.transactions import SentTransaction
from node.schema.wallet import WalletBalance

RESERVE_KEPT = "withdrawals keep the anchor reserve"
POLL_S = 1.0


@registry.workload
class WithdrawalRunner(RepeatingRunner[Withdraw]):
    """Runs one `withdraw` entry."""

    chance = "who is paid"
    counters = tuple(f"withdrawals.{figure}" for figure in COUNTS["withdrawals"])

    @staticmethod
    def errors(workload: Withdraw, scenario: Scenario) -> FieldErrors:
        yield from rules.simulated_group(workload.group, scenario)
        if workload.rbf_less_fee and workload.rbf_feerate_per_kw is None:
            yield "rbf_less_fee", "there is no replacement; set rbf_feerate_per_kw"
        if workload.amount_sat and not workload.subtract_fee:
            yield "subtract_fee", "the fee always comes on top of amount_sat; leave one of the two out"

    async def _act(self) -> None:
        spec, hub = self._spec, self._context.node(HUB)
        peer = self._draw.choice(self._context.whole(spec.group))
        try:
            address = (await calls(hub if spec.to_self else peer).newaddress())["address"]
            before = await calls(hub).wallet()
            self._ledger.withdrawals[address] = HUB if spec.to_self else peer.name
            amount_sat = spec.amount_sat or (None if spec.subtract_fee else before["free_sat"])
            sending = calls(hub).withdraw(address, amount_sat, feerate_per_kw=spec.feerate_per_kw)
            txid = await self._spend("withdraw", before, sending)
        except CallFailed as error:
            self._recorder.count("withdrawals.refused")
            self._recorder.fail(f"withdraw: {error}")
            return
        self._recorder.count("withdrawals.sent")
        if spec.rbf_feerate_per_kw is not None:
            await asyncio.sleep(spec.rbf_after_s)
            try:
                before = await calls(hub).wallet()
                sending = calls(hub).rbf(
                    txid=txid, feerate_per_kw=spec.rbf_feerate_per_kw, less_fee=spec.rbf_less_fee
                )
                txid = await self._spend("rbf", before, sending)
            except CallFailed as error:
                self._recorder.fail(f"rbf: {error}")
            else:
                self._recorder.count("withdrawals.bumped")
        if needs(self._stage.scenario, FeeMarket):
            self._context.background.begin(self._watch(txid, address), "withdrawal")

    async def _spend(self, command: str, before: WalletBalance, sending: Awaitable[SentTransaction]) -> str:
        """Returns the txid. Raises CallFailed."""
        hub, violations = self._context.node(HUB), self._ledger.violations.setdefault(RESERVE_KEPT, [])
        txid = (await sending)["txid"]
        with suppress(CallFailed):
            after = await calls(hub).wallet()
            had_sat, left_sat = (each["confirmed_sat"] + each["unconfirmed_sat"] for each in (before, after))
            reserve_sat = min(before["kept_for_closes_sat"], after["kept_for_closes_sat"])
            # force closes are what the reserve is spent on
            if left_sat < min(reserve_sat, had_sat) and not (await calls(hub).closes())["closes"]:
                violations.append(
                    f"{HUB}: `{command}` left {left_sat:,} sat of an anchor reserve of {reserve_sat:,} sat"
                )
        return txid

    async def _watch(self, txid: str, address: str) -> None:
        """Watch a withdrawal as an operator would, who pays again once the hub reports it as replaced."""
        stage, context = self._stage, self._context
        while isinstance(stage, StageWithHost) and context.clock.now_s() < stage.scenario.duration_s:
            await asyncio.sleep(POLL_S)
            if stage.host.double_spender(txid) is None:
                continue
            with suppress(CallFailed):
                shown = await calls(context.node(HUB)).transactions()
                if any(address in each["addresses"] and each["confirmations"] > 0 for each in shown):
                    return
                if any(each["txid"] == txid and each["replaced"] for each in shown):
                    self._ledger.replaced_withdrawals.add(address)
                    return
