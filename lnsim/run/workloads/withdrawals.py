"""On-chain withdrawals as a workload: they may take everything but the anchor reserve."""

from lnsim.process.api_client import CallFailed
from lnsim.run.context import Context
from lnsim.run.timing import repeat
from lnsim.scenario.workloads import HUB, Withdraw

RESERVE_KEPT = "withdrawals keep the anchor reserve"


class Withdrawing:
    """Runs one `withdraw` entry."""

    def __init__(self, context: Context, spec: Withdraw, number: int) -> None:
        self._context = context
        self._recorder = context.stage.recorder
        self._spec = spec
        self._draw = context.draw(number, "who is paid")
        self._violations = context.ledger.violations.setdefault(RESERVE_KEPT, [])
        for figure in ("sent", "refused"):
            self._recorder.count(f"withdrawals.{figure}", 0)  # told also where there is none

    async def run(self) -> None:
        spec, end_s = self._spec, self._context.stage.scenario.duration_s
        await repeat(self._context.clock, spec.start_s, spec.every_s, end_s, self._act)

    async def _act(self) -> None:
        spec, ledger, hub = self._spec, self._context.ledger, self._context.node(HUB)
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
            self._violations.append(
                f"{HUB}: a withdrawal left {left_sat:,} sat of an anchor reserve of {reserve_sat:,} sat"
            )
