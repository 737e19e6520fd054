"""One line of `expect`: a metric of the run, a comparison, a number, and where wished a part of the run's time."""

import operator
import re

from msgspec import Struct

from lnsim.metrics.window import Window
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
UNITS = {"%": 0.01, "ms": 0.001, "s": 1.0, None: 1.0}  # metrics have shares and seconds
SECONDS = r"([0-9]+(?:\.[0-9]+)?)\s*s?"
LINE = re.compile(
    rf"\s*([A-Za-z_][\w.]*)\s*(>=|<=|==|!=|>|<)\s*({NUMBER})\s*(%|ms|s)?(?:\s+between\s+{SECONDS}\s+and\s+{SECONDS})?\s*"
)


class Expectation(Struct, frozen=True):
    metric: str
    comparison: str
    bound: float
    window: Window | None = None  # None: the whole run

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
    return Expectation(metric, comparison, float(bound) * UNITS[unit], window)
