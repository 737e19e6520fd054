"""Our average balance in a channel, from samples of its running sum. Times are readings of `observation`'s clock."""

import math

from node.accounting.observation import Span
from node.backend.store.tables import BalanceSampleRow

HOUR_S = 3_600
MINUTE_S = 60  # the sum counts sat-minutes, so that it fits 63 bits


def next_sample(
    key_index: int, previous: BalanceSampleRow | None, observed_s: float, balance_sat: int
) -> BalanceSampleRow:
    """The balance from `observed_s` on. It replaces an earlier sample of the same hour."""
    observed_ms = max(int(observed_s * 1_000), 0 if previous is None else previous.observed_ms)
    sat_minutes = round(_sat_minutes(previous, observed_ms / 1_000))
    return BalanceSampleRow(key_index, observed_ms // 1_000 // HOUR_S, observed_ms, balance_sat, sat_minutes)


def whole_hours(span: Span, observed_s: float) -> tuple[int, int]:
    """The first hour that a span touches, and the one after its last. Only an hour's last sample is stored."""
    return int(span.start_s // HOUR_S), math.floor(min(span.end_s, observed_s) / HOUR_S) + 1


def average_sat(before: BalanceSampleRow | None, last: BalanceSampleRow, span: Span) -> int:
    """`before` and `last` are the newest samples before the span's start and end."""
    if (length_s := span.end_s - span.start_s) < MINUTE_S:
        return last.balance_sat
    sat_minutes = _sat_minutes(last, span.end_s) - _sat_minutes(before, span.start_s)
    return max(0, round(sat_minutes * MINUTE_S / length_s))


def _sat_minutes(sample: BalanceSampleRow | None, observed_s: float) -> float:
    if sample is None:
        return 0.0
    return sample.sat_minutes + sample.balance_sat * (observed_s - sample.observed_ms / 1_000) / MINUTE_S
