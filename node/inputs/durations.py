"""Parses durations such as `60s`, `10min` and `1h30m`, for every command and file."""

import math
import re
from decimal import Decimal

from node.errors import Invalid
from node.inputs.text import quoted

SECONDS_PER = {
    unit: Decimal(seconds)
    for units, seconds in (
        (("us", "µs"), "0.000001"),
        (("ms",), "0.001"),
        (("s", "sec", "secs", "second", "seconds"), "1"),
        (("m", "min", "mins", "minute", "minutes"), "60"),
        (("h", "hour", "hours"), "3600"),
        (("d", "day", "days"), "86400"),
    )
    for unit in units
}
NUMBER = r"[0-9]{1,12}(?:_[0-9]{3})*(?:\.[0-9]{1,12})?|\.[0-9]{1,12}"
TIME_UNIT = "|".join(sorted(SECONDS_PER, key=len, reverse=True))
PART = re.compile(rf"({NUMBER}) ?({TIME_UNIT})")
DURATION = re.compile(rf"(?:(?:{NUMBER}) ?(?:{TIME_UNIT}) ?){{1,4}}")  # 1m30s


def seconds(text: str, field: str = "", least_s: float = 0.0, most_s: float = math.inf) -> float:
    """A duration, or seconds alone. Raises Invalid."""
    if (value := seconds_of(written := text.strip())) is None:
        unit_s = SECONDS_PER.get(written[-1:])
        try:  # any number that Python reads, as in 1e3 or 5.m
            value = float(written[:-1]) * float(unit_s) if unit_s else float(written)
        except ValueError:
            value = math.nan
    if not (math.isfinite(value) and least_s <= value <= most_s):
        limits = f" from {least_s:g} to {most_s:,g} s" if most_s < math.inf else " above 0" * (least_s > 0)
        raise Invalid(
            f"{field and f'{field}: '}{quoted(text)} is not a duration{limits}; use 20s, 5min or 1h30m"
        )
    return value


def seconds_of(text: str) -> float | None:
    """The seconds in a duration with a unit; None for any other text."""
    if not DURATION.fullmatch(text):
        return None
    return float(sum(Decimal(number) * SECONDS_PER[unit] for number, unit in PART.findall(text)))
