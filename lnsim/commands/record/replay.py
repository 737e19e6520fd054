"""Turns forwards into an anonymized scenario with the same rates, amounts and pairs of channels."""

import math
from collections import Counter, defaultdict
from collections.abc import Sequence
from itertools import pairwise

from lnsim.commands.record.history import RecordedForward
from lnsim.scenario.model import ChannelsSpec, PeersSpec, Scenario, Topology
from lnsim.scenario.workloads import Payments, RateStage
from node.errors import Refused

MIN_FORWARDS = 20  # fewer have no rates, and could be recognised
MAX_PAIRS = 8  # of channels, the busiest; what passed between all others is one more
OTHERS, OTHERS_COUNT = ("other_payers", "other_payees"), 3
STAGES = 6  # of a replay: how the load rose and fell is kept, moments are not
USUAL = (0.1, 0.9)  # quantiles of a pair's amounts: the extremes could identify somebody
MIN_AMOUNT_MSAT = 1_000
SPARE = 3  # times what a replay moves, so that no channel runs dry
MAX_MOVED_SAT = 300_000_000  # by one peer; larger sums are all made smaller
MIN_CAPACITY_SAT = 1_000_000
MIN_LASTS_S, MAX_LASTS_S = 60.0, 24 * 3_600.0
USUAL_RATE_PER_S = 50.0  # of all pairs together: most machines can

Pair = tuple[str, str]


def scenario_of(forwards: Sequence[RecordedForward], lasts_s: float | None = None) -> Scenario:
    """`lasts_s`: the replay's duration.

    The default is a minute, or more to limit the rate. Raises Refused.
    """
    if len(forwards) < MIN_FORWARDS:
        raise Refused(
            f"{len(forwards)} forwards are too few for a replay, {MIN_FORWARDS} make one: try a longer --last"
        )
    if lasts_s is None:
        lasts_s = min(MAX_LASTS_S, max(MIN_LASTS_S, math.ceil(len(forwards) / USUAL_RATE_PER_S)))
    began_s = forwards[0].at_s
    span_s = max(forwards[-1].at_s - began_s, 1.0)
    pairs = _pairs(forwards)
    moved_sat = _moved_sat(pairs)
    smaller = min(1.0, MAX_MOVED_SAT / max(map(sum, moved_sat.values())))
    workloads = []
    for (payer, payee), found in pairs.items():
        parts = Counter(min(int((each.at_s - began_s) / span_s * STAGES), STAGES - 1) for each in found)
        first_per_s, stages = _stages([parts[part] * STAGES / lasts_s for part in range(STAGES)], lasts_s)
        amount_msat = _amounts_msat(found, smaller)
        workloads.append(
            Payments(
                payers=(payer,),
                payees=(payee,),
                rate_per_s=first_per_s,
                stages=stages,
                amount_msat=amount_msat,
            )
        )
    pace = _rounded(span_s / lasts_s)
    return Scenario(
        claim=f"What a real node forwarded, {pace:g} times as fast: almost all of it arrives here, too.",
        duration_s=lasts_s,
        topology=Topology(peers={name: _peers(name, *both, smaller) for name, both in moved_sat.items()}),
        workloads=tuple(workloads),
        expect=("payments.success_ratio >= 0.95",),
    )


def _pairs(forwards: Sequence[RecordedForward]) -> dict[Pair, list[RecordedForward]]:
    """The forwards by pair of channels, the busiest first, under anonymous names."""
    by_channels: defaultdict[Pair, list[RecordedForward]] = defaultdict(list)
    for each in forwards:
        by_channels[each.in_channel, each.out_channel].append(each)
    busiest = sorted(by_channels.values(), key=len, reverse=True)
    names: dict[str, str] = {}
    pairs: defaultdict[Pair, list[RecordedForward]] = defaultdict(list)
    for place, found in enumerate(busiest):
        first = found[0]
        if place >= MAX_PAIRS or first.in_channel == first.out_channel:
            pairs[OTHERS] += found
            continue
        payer, payee = (
            names.setdefault(channel, f"peer{len(names) + 1}")
            for channel in (first.in_channel, first.out_channel)
        )
        pairs[payer, payee] = found
    return dict(pairs)


def _moved_sat(pairs: dict[Pair, list[RecordedForward]]) -> dict[str, tuple[float, float]]:
    """What each peer pays, and what it is paid."""
    pays, is_paid = Counter[str](), Counter[str]()
    for (payer, payee), found in pairs.items():
        sat = sum(each.msat for each in found) // 1_000
        pays[payer] += sat
        is_paid[payee] += sat
    return {name: (pays[name], is_paid[name]) for pair in pairs for name in pair}


def _peers(name: str, pays_sat: float, is_paid_sat: float, smaller: float) -> PeersSpec:
    """A peer whose channel has the liquidity for all of its payments in each direction."""
    own_sat, our_sat = (SPARE * smaller * sat + MIN_CAPACITY_SAT / 2 for sat in (pays_sat, is_paid_sat))
    capacity_sat, balance = int(_rounded(own_sat + our_sat)), round(our_sat / (own_sat + our_sat), 1)
    channels = ChannelsSpec(capacity_sat=capacity_sat, balance=min(max(balance, 0.1), 0.9))
    return PeersSpec(count=OTHERS_COUNT if name in OTHERS else 1, channels=channels)


def _amounts_msat(found: Sequence[RecordedForward], smaller: float) -> tuple[int, int]:
    amounts = sorted(each.msat for each in found)
    low, high = (amounts[int(share * (len(amounts) - 1))] * smaller for share in USUAL)
    return int(_rounded(max(low, MIN_AMOUNT_MSAT))), int(_rounded(max(high, MIN_AMOUNT_MSAT)))


def _stages(rates_per_s: Sequence[float], lasts_s: float) -> tuple[float | None, tuple[RateStage, ...]]:
    """The first rate, or None if it is 0, and stages that ramp between the means of neighbouring rates."""
    between = [(one + two) / 2 for one, two in pairwise(rates_per_s)]
    first_per_s, *ends_per_s = (_rounded(rate, 2) for rate in (rates_per_s[0], *between, rates_per_s[-1]))
    duration_s = math.floor(1_000 * lasts_s / len(rates_per_s)) / 1_000  # together no longer than the whole
    return first_per_s or None, tuple(
        RateStage(duration_s=duration_s, rate_per_s=rate) for rate in ends_per_s
    )


def _rounded(value: float, digits: int = 1) -> float:
    """Round to this many significant digits."""
    return round(value, digits - 1 - math.floor(math.log10(value))) if value else 0.0
