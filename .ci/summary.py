"""Adds up the JUnit reports in a directory: prints the slowest tests and one closing line, and writes durations.tsv."""

import sys
from collections import Counter
from pathlib import Path
from xml.etree import ElementTree as ET

SLOWEST = 10


def closing_line(suites: list[ET.Element]) -> tuple[str, bool]:
    """The line, as a single run would have printed it, and whether something passed and nothing failed."""
    counts: Counter[str] = Counter()
    duration_s = 0.0
    for suite in suites:
        bad = {kind: int(suite.get(kind, 0)) for kind in ("failures", "errors", "skipped")}
        counts["passed"] += int(suite.get("tests", 0)) - sum(bad.values())
        counts["failed"] += bad["failures"]
        counts["errors"] += bad["errors"]
        counts["skipped"] += bad["skipped"]
        duration_s += float(suite.get("time", 0))
    parts = [f"{counts[kind]} {kind}" for kind in ("failed", "passed", "skipped", "errors") if counts[kind]]
    well = bool(counts["passed"]) and not counts["failed"] and not counts["errors"]
    text = f" {', '.join(parts) or 'no tests ran'} in {duration_s:.2f}s "
    return text.center(80, "="), well


def durations(suites: list[ET.Element]) -> list[str]:
    """A line for each test, the slowest first: seconds with set-up and tear-down, module and name."""
    cases = [case for suite in suites for case in suite.iter("testcase")]
    cases.sort(key=lambda case: float(case.get("time", 0)), reverse=True)
    return [
        f"{float(case.get('time', 0)):.2f}\t{case.get('classname')}\t{case.get('name')}\n" for case in cases
    ]


def main() -> int:
    directory = Path(sys.argv[1])
    reports = sorted(directory.glob("*.xml"))
    suites = [suite for report in reports for suite in ET.parse(report).iter("testsuite")]  # noqa: S314 - our own pytest wrote it
    if lines := durations(suites):
        (directory / "durations.tsv").write_text("".join(lines))
        sys.stdout.write(f"The slowest tests, in seconds (all are in {directory / 'durations.tsv'}):\n")
        sys.stdout.writelines(lines[:SLOWEST])
    line, well = closing_line(suites)
    sys.stdout.write(line + "\n")
    return not well


if __name__ == "__main__":
    sys.exit(main())
