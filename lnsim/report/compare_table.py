"""The terminal table that compares two runs: their differing conditions and metrics."""

from rich.console import Console, ConsoleOptions, Group, RenderableType, RenderResult
from rich.padding import Padding
from rich.table import Table
from rich.text import Text

from lnsim.report.compare import KEY_ALPHA, OTHER_ALPHA, MetricDifference, RunComparison, headline, notable
from lnsim.report.quantity import format_metric, number
from lnsim.report.result import RunResult
from lnsim.report.verdict import DIM

STYLES = {
    "better": "green",
    "worse": "bold red",
    "changed": "bold",
    "same": "bright_black",
    "unsure": "yellow",
    "other": "",
}
VERDICTS = {
    "better": "better",
    "worse": "worse",
    "changed": "changed",
    "same": "~",
    "unsure": "?",
    "other": "",
}
LEGEND = (
    "~ no significant change, ? too few runs to tell. Intervals are 95 % for each metric alone. p is adjusted for the "
    f"number of metrics, and significant up to {KEY_ALPHA} for key metrics and {OTHER_ALPHA} for the others."
)
COLUMNS = ("first", "second", "change", "interval", "p", "")


def render(comparison: RunComparison) -> RenderableType:
    titles = map(_title, ("first ", "second"), (comparison.one, comparison.two), comparison.runs)
    rows: list[RenderableType] = [Text(), *titles, Text(), Text(headline(comparison), "bold"), Text()]
    if comparison.conditions:
        rows += [_conditions(comparison), Text()]
    told_first = notable(comparison)
    rows += [
        _MetricTable(told_first) if told_first else Text("No metric got better or worse."),
        Text(),
        Text(legend(comparison), DIM),
    ]
    more = len(comparison.differences) - len(told_first)
    rows.append(Text(f"{more} more figures are on the page: --report DIR", DIM) if more else Text())
    return Padding(Group(*rows), (0, 2))


def legend(comparison: RunComparison) -> str:
    pairs = comparison.pairs
    return f"Runs with the same seed are compared in pairs ({pairs} pairs). {LEGEND}" if pairs > 1 else LEGEND


def sign(difference: MetricDifference) -> str:
    """The change in words: +12 %, 3.4 times, new, gone."""
    if difference.one is None:
        return "new"
    if difference.two is None:
        return "gone"
    if difference.change is None:
        return "=" if difference.one == difference.two else "from 0"
    if difference.change >= 2:
        return f"{number(difference.change + 1)} times"
    return f"{100 * difference.change:+.1f} %"


def evidence(each: MetricDifference) -> tuple[str, str, str]:
    """The interval of the change, the p-value and the verdict."""
    interval = p_value = ""
    if each.interval is not None and (each.change or 0) >= 2:  # in the unit of its change
        interval = "..".join(number(end + 1) if end < 1_000 else "∞" for end in each.interval)
    elif each.interval is not None:
        digits = 1 if max(map(abs, each.interval)) < 0.1 else 0
        interval = (
            "..".join(f"{100 * end:+.{digits}f}" if end < 1_000 else "∞" for end in each.interval) + " %"
        )
    if each.p_value is not None:
        p_value = "<.001" if each.p_value < 0.001 else f"{each.p_value:.3f}"
    return interval, p_value, VERDICTS[each.judgement]


def sides(each: MetricDifference) -> tuple[str, str]:
    """Both figures, of an expectation with whether it held."""
    one, two = (
        "-" if it is None else format_metric(each.metric.split()[0], it) for it in (each.one, each.two)
    )
    if each.held is None:
        return one, two
    signs = ["✓" if held else "✗" for held in each.held]
    return f"{signs[0]} {one}", f"{signs[1]} {two}"


def _title(which: str, result: RunResult, runs: int) -> Text:
    title = Text.assemble((f"{which}  ", DIM), (result.name, "bold"))
    if runs > 1:
        return title.append(f"   {result.mode}, {runs} runs", DIM)
    title.append(*((" passed", "green") if result.holds else (" failed", "red")))
    return title.append(f"   {result.mode}, seed {result.seed}", DIM)


def _conditions(comparison: RunComparison) -> Table:
    table = Table("what differs", "first", "second", box=None, pad_edge=False, header_style=DIM)
    for condition in comparison.conditions:
        table.add_row(Text(condition.what), Text(condition.one), Text(condition.two))
    return table


class _MetricTable:
    """A line for each metric. In a narrow terminal its name has a line of its own, so that nothing is cut off."""

    def __init__(self, differences: list[MetricDifference]) -> None:
        self._rows = [("metric", COLUMNS, DIM)] + [
            (each.metric, (*sides(each), sign(each), *evidence(each)), STYLES[each.judgement])
            for each in differences
        ]

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        widths = [max(len(cells[at]) for _, cells, _ in self._rows) + 1 for at in range(len(COLUMNS))]
        room = min(max(len(name) for name, _, _ in self._rows), options.max_width - sum(widths))
        for row, (name, cells, style) in enumerate(self._rows):
            plain = "" if row else DIM
            if len(name) > room:
                yield Text(name, plain)
            padded = [cell.rjust(width) for cell, width in zip(cells, widths, strict=True)]
            start = (name if len(name) <= room else "").ljust(room) + "".join(padded[:2])
            yield Text.assemble((start, plain), ("".join(padded[2:]).rstrip(), style))
