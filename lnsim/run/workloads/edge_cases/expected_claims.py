"""The feerate that the manual gives each claim. Its figures are written out here so that a change of the node's shows."""

from collections.abc import Mapping

from msgspec import Struct

from lnsim.run.workloads.edge_cases.suite import Outpoint

URGENT_BLOCKS, LAST_BLOCKS, PREMIUM_GROWTH = 36, 6, 1.3
SHARE, LAST_SHARE = 0.5, 0.95  # of the value
MAX_PER_KW, MAX_CALM_PER_KW = 250_000, 2_500
FIRST_FACTOR, STEP_FACTOR = 5, 4
BUMP_FACTOR, INCREMENT_PER_KW = 1.25, 260  # a smaller rise is not worth a replacement
TOLERANCE = 1.04  # signatures may be shorter than assumed


class ExpectedClaim(Struct, kw_only=True):
    """An output that the hub has to sweep, and the sweep that was last seen. Mutable."""

    what: str
    outpoint: Outpoint
    sat: int
    from_height: int = 0
    deadline_height: int | None = None
    is_htlc: bool = False
    is_presigned: bool = False  # its fee is fixed, or the wallet pays it
    least_per_kw: int = 0  # by `bump`
    txid: str = ""
    paid_per_kw: float = 0.0
    paid_height: int = 0

    def estimate_per_kw(self, height: int, estimates: Mapping[int, int]) -> int:
        if self.deadline_height is None:
            return estimates[24] if self.is_htlc else min(estimates[144], MAX_CALM_PER_KW)
        return estimates[
            max(target for target in estimates if target <= max(2, self.deadline_height - height))
        ]

    def feerate_range(self, height: int, weight: int, estimates: Mapping[int, int]) -> tuple[float, float]:
        wanted = most = float(self.estimate_per_kw(height, estimates))
        if self.deadline_height is not None and (left := self.deadline_height - height) < URGENT_BLOCKS:
            cap = min(1_000 * self.sat * (LAST_SHARE if left <= LAST_BLOCKS else SHARE) / weight, MAX_PER_KW)
            most = min(cap, wanted + (cap - wanted) / PREMIUM_GROWTH ** max(0, left))
            grown = self.paid_per_kw * STEP_FACTOR if height > self.paid_height else 0
            wanted = min(most, max(FIRST_FACTOR * estimates[2], grown))
        if self.txid:
            wanted = min(wanted / BUMP_FACTOR, wanted - INCREMENT_PER_KW)
        floor = max(self.paid_per_kw, self.least_per_kw)
        return max(wanted, floor) / TOLERANCE, max(most, floor) * TOLERANCE
