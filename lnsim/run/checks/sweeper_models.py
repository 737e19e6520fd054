"""Models of what LND 0.21 and Eclair would pay for a run's force closes. They are not those programs.

Each follows the default fee rules in that program's source. It broadcasts our commitment in the block in which the hub did,
sees the same estimates, and has a wallet that never runs short. Channels without HTLCs cost it nothing.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence

from msgspec import Struct

CHILD_WEIGHT, HTLC_WEIGHT, FEE_INPUT_WEIGHT, BARE_WEIGHT = 717, 664, 396, 42
ANCHOR_SAT = 330
LND_BUDGET_SHARE, LND_MAX_PER_KW = 0.5, 250_000
ECLAIR_STEP, ECLAIR_LAST_BLOCKS, ECLAIR_MAX_FACTOR = 1.2, 6, 1.25
ECLAIR_TARGETS = ((36, 1_008), (12, 12), (2, 2))  # with so many blocks left, the estimate for this target


class ModelHtlc(Struct, frozen=True):
    sat: int
    from_height: int
    deadline_height: int


class ModelClose(Struct, frozen=True, kw_only=True):
    height: int  # of the tip at the broadcast
    weight: int
    fee_sat: int
    htlcs: tuple[ModelHtlc, ...]

    @property
    def htlcs_sat(self) -> int:
        return sum(htlc.sat for htlc in self.htlcs)

    @property
    def deadline_height(self) -> int:
        return min(htlc.deadline_height for htlc in self.htlcs)


class ModelMarket(Struct, frozen=True):
    """By the height of a block: the feerate that it took, and the estimates before it by confirmation target."""

    taken_per_kw: Mapping[int, int]
    estimates_per_kw: Mapping[int, Mapping[int, int]]

    def estimate_per_kw(self, tip_height: int, target: int) -> int:
        estimates = self.estimates_per_kw[tip_height + 1]
        return estimates[max((known for known in estimates if known <= target), default=min(estimates))]

    def tips(self, first_height: int, deadline_height: int) -> Iterator[int]:
        """The heights at which a broadcast can still confirm by the deadline."""
        return (tip for tip in range(first_height, deadline_height) if tip + 1 in self.taken_per_kw)


class ModelOutcome(Struct, frozen=True):
    fees_sat: int
    lost_sat: int


Offers = Iterator[tuple[int, float]]  # the tip's height, and the fee offered for the next block


def lnd(closes: Sequence[ModelClose], market: ModelMarket) -> ModelOutcome:
    """A line from the estimate to the budget, one step a block. HTLCs with one deadline share a transaction."""

    def line(first_height: int, blocks: int, deadline_height: int, budget_sat: float, weight: int) -> Offers:
        end_per_kw = min(1_000 * budget_sat / weight, LND_MAX_PER_KW)
        for tip in market.tips(first_height, deadline_height):
            start_per_kw = min(market.estimate_per_kw(first_height, blocks), end_per_kw)
            progress = min(1.0, (tip - first_height) / (blocks - 1)) if blocks > 1 else 1.0
            yield tip, (start_per_kw + progress * (end_per_kw - start_per_kw)) * weight / 1_000

    def child(close: ModelClose) -> Offers:  # its feerate is the child's own, not the package's
        budget_sat = LND_BUDGET_SHARE * (1 - LND_BUDGET_SHARE) * close.htlcs_sat + ANCHOR_SAT
        blocks = (close.deadline_height - close.height) // 2
        return line(close.height, blocks, close.deadline_height, budget_sat, CHILD_WEIGHT)

    def claim(first_height: int, htlcs: list[ModelHtlc]) -> Offers:
        deadline_height, budget_sat = htlcs[0].deadline_height, LND_BUDGET_SHARE * sum(h.sat for h in htlcs)
        return line(first_height, deadline_height - first_height, deadline_height, budget_sat, _weight(htlcs))

    return _play(closes, market, child, claim, batches=True)


def eclair(closes: Sequence[ModelClose], market: ModelMarket) -> ModelOutcome:
    """The estimate for the blocks left, and a fifth more in each of the last six. One transaction for each HTLC."""

    def steps(first_height: int, deadline_height: int, value_sat: int, weight: int) -> Offers:
        paid_per_kw = 0.0
        for tip in market.tips(first_height, deadline_height):
            left_blocks = deadline_height - tip
            target = next((target for blocks, target in ECLAIR_TARGETS if left_blocks >= blocks), 1)
            estimate_per_kw = market.estimate_per_kw(tip, target)
            if left_blocks <= ECLAIR_LAST_BLOCKS or estimate_per_kw >= ECLAIR_STEP * paid_per_kw:
                max_per_kw = min(
                    1_000 * value_sat / weight, ECLAIR_MAX_FACTOR * market.estimate_per_kw(tip, 1)
                )
                paid_per_kw = max(
                    paid_per_kw, min(max(estimate_per_kw, ECLAIR_STEP * paid_per_kw), max_per_kw)
                )
            yield tip, paid_per_kw * weight / 1_000

    def child(close: ModelClose) -> Offers:
        offers = steps(close.height, close.deadline_height, close.htlcs_sat, close.weight + CHILD_WEIGHT)
        return ((tip, max(0.0, package_sat - close.fee_sat)) for tip, package_sat in offers)

    def claim(first_height: int, htlcs: list[ModelHtlc]) -> Offers:
        return steps(first_height, htlcs[0].deadline_height, htlcs[0].sat, _weight(htlcs))

    return _play(closes, market, child, claim, batches=False)


def _weight(htlcs: Sequence[ModelHtlc]) -> int:
    return BARE_WEIGHT + FEE_INPUT_WEIGHT + len(htlcs) * HTLC_WEIGHT


def _play(
    closes: Sequence[ModelClose],
    market: ModelMarket,
    child: Callable[[ModelClose], Offers],
    claim: Callable[[int, list[ModelHtlc]], Offers],
    *,
    batches: bool,
) -> ModelOutcome:
    fees_sat, lost_sat = 0.0, 0
    claims = defaultdict[tuple[int, int, int], list[ModelHtlc]](list)
    for close in closes:
        if (confirmed := _confirmed_close(close, child(close), market)) is None:
            lost_sat += close.htlcs_sat
            continue
        fees_sat += confirmed[1]
        for htlc in close.htlcs:
            claims[
                max(confirmed[0], htlc.from_height), htlc.deadline_height, 0 if batches else len(claims)
            ].append(htlc)
    for (first_height, _, _), htlcs in claims.items():
        offers, weight = claim(first_height, htlcs), _weight(htlcs)
        paid_sat = next(
            (sat for tip, sat in offers if 1_000 * sat / weight >= market.taken_per_kw[tip + 1]), None
        )
        fees_sat += paid_sat or 0
        lost_sat += sum(htlc.sat for htlc in htlcs) if paid_sat is None else 0
    return ModelOutcome(round(fees_sat), lost_sat)


def _confirmed_close(close: ModelClose, offers: Offers, market: ModelMarket) -> tuple[int, float] | None:
    """The height at which the commitment confirms, and what the wallet pays for its child."""
    for tip, child_sat in offers:
        taken_per_kw = market.taken_per_kw[tip + 1]
        if 1_000 * close.fee_sat / close.weight >= taken_per_kw:
            return tip + 1, 0.0
        if 1_000 * (close.fee_sat + child_sat) / (close.weight + CHILD_WEIGHT) >= taken_per_kw:
            return tip + 1, child_sat
    return None
