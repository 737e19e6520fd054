"""One line of `expect`: a metric of the run, a comparison, a number, and where wished a part of the run's time."""

import operator
import re

from msgspec import Struct

from lnsim.metrics.recorder import Window
from node.errors import Refused

COMPARISONS = {
    ">=": operator.ge,
    "<=": operator.le,
    "==": operator.eq,
    "!=": operator.ne,
    ">": operator.gt,
    "<": operator.lt,
}
AT_MOST, AT_LEAST = ("<", "<="), (">", ">=")
NUMBER = r"-?[0-9][0-9_]*(?:\.[0-9]+)?"
UNITS = {"%": 0.01, "ms": 0.001, "s": 1.0, "": 1.0}  # in shares and seconds
OF_A_GAUGE = re.compile(r"\.(last|max|mean|min)$")
SECONDS = r"([0-9]+(?:\.[0-9]+)?)\s*s?"
LINE = re.compile(
    rf"\s*([A-Za-z_][\w.]*)\s*(>=|<=|==|!=|>|<)\s*({NUMBER})\s*(%|ms|s)?(?:\s+between\s+{SECONDS}\s+and\s+{SECONDS})?\s*"
)


class Expectation(Struct, frozen=True):
    metric: str
    comparison: str
    bound: float
    window: Window | None = None  # None: the whole run
    unit: str = ""  # as written; `bound` is in the metric's own unit

    def misfit(self) -> str:
        """Why the number can't be compared with this metric; empty where it can."""
        own = _unit_of(self.metric)
        fitting = {"%": ("%",), "s": ("s", "ms"), "ms": ("s", "ms"), "": ()}[own]
        if self.unit and self.unit not in fitting:
            remedy = f"use {' or '.join(fitting)}" if fitting else "write the number alone"
            return f"{self.metric} is not measured in {self.unit}; {remedy}"
        if self.metric.endswith("_ratio") and not 0 <= self.bound <= 1:
            return f"{self.metric} is between 0 and 1, and never {self.bound:g}; write a percentage as 95%"
        return ""

    def holds(self, value: float | None) -> bool:
        """A metric that the run did not produce fulfils nothing."""
        return value is not None and bool(COMPARISONS[self.comparison](value, self.bound))


def parse(text: str) -> Expectation:
    """Raises Refused for what is no such line."""
    found = LINE.fullmatch(text)
    if found is None:
        raise Refused(
            f"{text!r} is not an expectation; write METRIC, one of {' '.join(COMPARISONS)}, and a number, as in "
            '"payments.p95_s < 300ms"; "between 10s and 20s" after it for a part of the run'
        )
    metric, comparison, bound, unit, from_s, until_s = found.groups()
    window = None if from_s is None else Window(float(from_s), float(until_s))
    unit = unit or ""
    scale = UNITS[unit] / UNITS["ms"] if unit in ("s", "ms") and _unit_of(metric) == "ms" else UNITS[unit]
    return Expectation(metric, comparison, float(bound) * scale, window, unit)


def _unit_of(metric: str) -> str:
    """One of UNITS, by the end of its name."""
    name = OF_A_GAUGE.sub("", metric)
    if name.endswith(("ratio", "share")):
        return "%"
    if name.endswith("_ms"):
        return "ms"
    return "s" if name.endswith("_s") and not name.endswith("per_s") else ""
