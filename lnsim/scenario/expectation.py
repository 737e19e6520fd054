"""Parses and evaluates one line of `expect`: a metric, a comparison, a bound and an optional time window."""

import operator
import re

from msgspec import Struct

from lnsim.metrics.recorder import TimeWindow
from lnsim.scenario.values import per_second
from node.errors import Refused
from node.inputs.amounts import parse_msat
from node.inputs.durations import seconds_of

COMPARISONS = {
    ">=": operator.ge,
    "<=": operator.le,
    "==": operator.eq,
    "!=": operator.ne,
    ">": operator.gt,
    "<": operator.lt,
}
AT_MOST, AT_LEAST = ("<", "<="), (">", ">=")
NUMBER = re.compile(r"-?[0-9][0-9_]*(?:\.[0-9]+)?")
GROUPED = re.compile(r"[1-9][0-9]{0,2}(?:,[0-9]{3})+")
SCALED = re.compile(rf"({NUMBER.pattern}) ?(%|MB|GB)")
AMOUNT = re.compile(r"[0-9.][0-9.,_' ]*(?:[kKM] ?)?(?i:m?sats?|btc)?")
SCALES = {"%": ("%", 0.01), "MB": ("MB", 1.0), "GB": ("MB", 1_000.0)}
# What a bound measures, by the unit that ends a metric's name, and how to write it.
UNITS = {
    "ratio": "%", "share": "%", "per_s": "/s", "_ms": "s", "_s": "s", "_msat": "sat", "_sat": "sat", "_mb": "MB",
}  # fmt: skip
REMEDIES = {
    "%": "use %",
    "s": "use s or ms",
    "/s": "use /s or /min",
    "sat": "use sat or msat",
    "MB": "use MB",
}
OF_A_GAUGE = re.compile(r"\.(last|max|mean|min)$")
LINE = re.compile(r"([A-Za-z_][\w.]*) ?(>=|<=|==|!=|>|<) ?(.+?)(?: between (.+?) and (.+))?")


class Expectation(Struct, frozen=True):
    metric: str
    comparison: str
    bound: float
    window: TimeWindow | None = None  # None: the whole run
    unit: str = ""  # as written; `bound` is in the metric's own unit
    measures: str = ""  # of a written unit: a value of UNITS

    def misfit(self) -> str:
        """Why the number can't be compared with this metric; empty where it can."""
        own = UNITS.get(_suffix(self.metric), "")
        if self.measures and self.measures != own:
            return (
                f"{self.metric} is not measured in {self.unit}; {REMEDIES.get(own, 'write the number alone')}"
            )
        if self.metric.endswith("_ratio") and not 0 <= self.bound <= 1:
            return f"{self.metric} is between 0 and 1, and never {self.bound:g}; write a percentage as 95%"
        return ""

    def holds(self, value: float | None) -> bool:
        """False for a metric that the run did not produce."""
        return value is not None and bool(COMPARISONS[self.comparison](value, self.bound))


def parse(text: str) -> Expectation:
    """Raises Refused for an invalid expectation."""
    if found := LINE.fullmatch(" ".join(text.split())):
        metric, comparison, written, *moments = found.groups()
        bound = _bound(written, metric)
        times = [float(each) if NUMBER.fullmatch(each) else seconds_of(each) for each in moments if each]
        if bound is not None and None not in times:
            window = TimeWindow(*(each or 0.0 for each in times)) if times else None
            unit = written.lstrip("-0123456789_., ")
            return Expectation(metric, comparison, bound[0], window, unit, bound[1])
    raise Refused(
        f"{text!r} is not an expectation; write METRIC, one of {' '.join(COMPARISONS)}, and a number, as in "
        '"payments.p95_s < 300ms"; "between 10s and 20s" after it for a part of the run'
    )


def _bound(written: str, metric: str) -> tuple[float, str] | None:
    """The bound in the metric's unit, and its dimension. Raises Refused for an ambiguous amount."""
    suffix = _suffix(metric)
    if NUMBER.fullmatch(written) or (GROUPED.fullmatch(written) and UNITS.get(suffix) in (None, "sat")):
        return float(re.sub("[,_]", "", written)), ""
    if scaled := SCALED.fullmatch(written):
        measures, scale = SCALES[scaled[2]]
        return float(scaled[1].replace("_", "")) * scale, measures
    if (seconds := seconds_of(written)) is not None:
        return seconds * (1_000 if suffix == "_ms" else 1), "s"
    if (rate := per_second(written)) is not None:
        return rate, "/s"
    if not AMOUNT.fullmatch(written):
        return None
    if written[-1] in "kKM" and UNITS.get(suffix) != "sat":
        return parse_msat(written, metric, "msat"), ""  # a count, such as 10k
    if suffix == "_msat":
        return parse_msat(written, metric, "msat"), "sat"
    return (parse_msat(written, metric) / 1_000, "sat") if suffix == "_sat" or written[-1].isalpha() else None


def _suffix(metric: str) -> str:
    """A key of UNITS, or nothing."""
    name = OF_A_GAUGE.sub("", metric)
    return next((suffix for suffix in UNITS if name.endswith(suffix)), "")
