"""On-chain withdrawals as a workload: they may take everything but the anchor reserve."""

from lnsim.process.api_client import CallFailed
from lnsim.run.context import Repeated
from lnsim.scenario.workloads import HUB, Withdraw

RESERVE_KEPT = "withdrawals keep the anchor reserve"


class Withdrawing(Repeated[Withdraw]):
    """Runs one `withdraw` entry."""

    chance = "who is paid"
    counters = ("withdrawals.sent", "withdrawals.refused")

    async def _act(self) -> None:
        spec, ledger, hub = self._spec, self._ledger, self._context.node(HUB)
        violations = ledger.violations.setdefault(RESERVE_KEPT, [])
        peer = self._draw.choice(self._context.whole(spec.group))
        try:
            address = (await peer.call("newaddress"))["address"]
            before = await hub.call("wallet")
            ledger.withdrawals[address] = peer.name
            amount_sat = None if spec.subtract_fee else before["free_sat"]
            await hub.call(
                "withdraw", address=address, amount_sat=amount_sat, feerate_per_kw=spec.feerate_per_kw
            )
            after = await hub.call("wallet")
        except CallFailed:
            self._recorder.count("withdrawals.refused")
            return
        self._recorder.count("withdrawals.sent")
        left_sat = after["confirmed_sat"] + after["unconfirmed_sat"]
        reserve_sat = min(before["kept_for_closes_sat"], after["kept_for_closes_sat"])
        if left_sat < reserve_sat and not ledger.forced:  # force closes are what the reserve is spent on
            violations.append(
                f"{HUB}: a withdrawal left {left_sat:,} sat of an anchor reserve of {reserve_sat:,} sat"
            )
