"""What a claim should pay at a height: little while there is time, up to its whole value before it is lost.

The curve is a function of the deadline alone, so that a restart or another leader comes to the same rate. `paced` keeps
a late first bid from jumping to its end.
"""

from bisect import bisect_right
from collections.abc import Mapping, Sequence

from node.channel.deadlines import CONFIRMATION_BLOCKS
from node.channel.onchain.claims import Claim
from node.channel.parameters import MIN_FEERATE_PER_KW

URGENT_BLOCKS = 36  # from here on the rate rises with every block
CALM_FEERATE_PER_KW = 2_500  # where nobody else can have it: 10 sat a virtual byte, and patience
MAX_FEERATE_PER_KW = 250_000  # 1,000 sat a virtual byte: beyond, an estimate is wrong, not a fee high
BUDGET_PERCENT = 50  # of the value, while there is time
LAST_BUDGET_PERCENT = 95  # at the deadline: what is left is more than nothing
CALM_TARGET_BLOCKS = 144
TARGETS = (2, 6, 24, CALM_TARGET_BLOCKS)  # what the chain is asked for
PATIENT_TARGET_BLOCKS = 24  # for the timeout of an HTLC that nobody upstream waits for
BUMP = 1.25  # a replacement pays so much more than our bid before
INCREMENT_PER_KW = 260  # ... and at least the incremental relay fee, with room for rounding to virtual bytes
FIRST_BID_FACTOR = (
    5  # times the estimate for the next block: the most that is bid before a block has passed us over
)
STEP_FACTOR = 4  # ... and the most that a bid grows with each block that does
LAST_BLOCKS = 6  # before a deadline: from here on `LAST_BUDGET_PERCENT` holds
MAX_TOGETHER = 50  # outputs of one transaction: more save nothing, and signing them all holds up others
BARE_WEIGHT = 42  # a transaction without inputs and outputs
SIGNATURE_BYTES = 72  # at most, with a low S and its sighash flag


def feerate_per_kw(claim: Claim, weight: int, height: int, estimates: Mapping[int, int]) -> int | None:
    """Of the whole transaction, `weight` with everything that it needs; None where the claim isn't worth it now."""
    if claim.deadline_height is None:
        wanted = market_per_kw(claim, height, estimates)
        return wanted if affords(claim, weight, wanted) else None
    left = max(0, claim.deadline_height - height)
    start = market_per_kw(claim, height, estimates)
    if left >= URGENT_BLOCKS:
        return start if affords(claim, weight, start) else None
    end = most_per_kw(claim, weight, height)
    if end < start:  # the estimate may be wrong, and a bid that no block takes costs nothing
        return end if end >= MIN_FEERATE_PER_KW else None
    return curve_per_kw(start, end, left)


def curve_per_kw(start: int, end: int, left_blocks: int) -> int:
    """Each block raises it by the same factor: halfway it asks for the geometric mean, not for half of everything."""
    if left_blocks >= URGENT_BLOCKS or not 0 < start < end:
        return start
    return int(start * (end / start) ** ((URGENT_BLOCKS - max(0, left_blocks)) / URGENT_BLOCKS))


def market_per_kw(claim: Claim, height: int, estimates: Mapping[int, int]) -> int:
    """The estimate for half of the time that is left."""
    if claim.deadline_height is None and claim.htlc_id is None:
        return calm_feerate_per_kw(estimates)
    return htlc_market_per_kw(claim.deadline_height, height, estimates)


def htlc_market_per_kw(deadline: int | None, height: int, estimates: Mapping[int, int]) -> int:
    """For an output that the peer can spend too."""
    target = PATIENT_TARGET_BLOCKS if deadline is None else _target((deadline - height) // 2)
    return min(estimates[target], MAX_FEERATE_PER_KW)


def paced(wanted: int, next_block_per_kw: int, last_per_kw: int, *, is_next_block: bool) -> int:
    """After downtime the curve asks for most of the value at once, where the estimate would have confirmed."""
    grown = last_per_kw * (STEP_FACTOR if is_next_block else 1)
    return min(wanted, max(FIRST_BID_FACTOR * next_block_per_kw, grown))


def is_urgent(deadline_height: int | None, height: int) -> bool:
    return deadline_height is not None and deadline_height - height < URGENT_BLOCKS


def is_worth_bumping(known_per_kw: int, wanted_per_kw: int) -> bool:
    return wanted_per_kw >= max(int(known_per_kw * BUMP), known_per_kw + INCREMENT_PER_KW)


def calm_feerate_per_kw(estimates: Mapping[int, int]) -> int:
    """Where nobody else can have it."""
    return min(estimates[CALM_TARGET_BLOCKS], CALM_FEERATE_PER_KW)


def most_per_kw(claim: Claim, weight: int, height: int) -> int:
    """What is bid at most at this height, whoever bids against us: who has us pay all to miners may be one."""
    is_last = claim.deadline_height is not None and claim.deadline_height - height <= LAST_BLOCKS
    percent = LAST_BUDGET_PERCENT if is_last else BUDGET_PERCENT
    return min(claim.sat * percent * 10 // weight, MAX_FEERATE_PER_KW)


def utmost_per_kw(sat: int, weight: int) -> int:
    """What is never exceeded, also where an operator asks for more."""
    return sat * LAST_BUDGET_PERCENT * 10 // weight


def push_market_per_kw(deadline: int | None, height: int, estimates: Mapping[int, int]) -> int:
    """The estimate for a commitment: half of the time is for it, the other half for what spends it."""
    target = CALM_TARGET_BLOCKS if deadline is None else _target(max(0, (deadline - height) // 2))
    return min(estimates[target], MAX_FEERATE_PER_KW)


def push_feerate_per_kw(
    at_stake_sat: int, deadline: int | None, weight: int, height: int, estimates: Mapping[int, int]
) -> int:
    """Of an unconfirmed commitment with the child that pushes it, `weight` together.

    An estimate may be wrong: when little time is left, the rate rises up to half of what is at stake.
    """
    start = push_market_per_kw(deadline, height, estimates)
    if deadline is None:
        return start
    left = max(0, (deadline - height) // 2)
    end = min(at_stake_sat * BUDGET_PERCENT * 10 // weight, MAX_FEERATE_PER_KW)
    if left >= CONFIRMATION_BLOCKS or end <= start:
        return start
    return int(start * (end / start) ** ((CONFIRMATION_BLOCKS - left) / CONFIRMATION_BLOCKS))


def _target(blocks: int) -> int:
    """The longest that is not longer."""
    return TARGETS[max(0, bisect_right(TARGETS, blocks) - 1)]


def affords(claim: Claim, weight: int, feerate: int) -> bool:
    """Whether it is worth its fee while there is time."""
    return feerate * weight // 1_000 <= claim.sat * BUDGET_PERCENT // 100


def fee_sat(feerate: int, weight: int) -> int:
    return -(-feerate * weight // 1_000)


def input_weight(claim: Claim) -> int:
    """With its witness, at most."""
    sizes = [SIGNATURE_BYTES, *map(len, claim.items), max(len(claim.script), 33)]  # P2WPKH ends with a key
    if claim.pays is not None:
        sizes += [0, SIGNATURE_BYTES]
    return 4 * 41 + 1 + sum(1 + size for size in sizes)


def sweep_weight(claims: Sequence[Claim]) -> int:
    """Of a transaction that takes them to one P2WPKH output."""
    return BARE_WEIGHT + sum(map(input_weight, claims)) + 4 * 31
