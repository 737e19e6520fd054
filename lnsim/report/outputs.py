"""Exports a run's result as CSV, JSON, JUnit XML or Prometheus text."""

import csv
import io
import os
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from xml.etree import ElementTree as ET

from msgspec import Struct
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from lnsim.metrics.recorder import FAILURES
from lnsim.report.directory import to_json, write_file
from lnsim.report.result import Check, RunResult
from lnsim.report.verdict import found
from node.errors import Refused

ENDINGS = {".csv": "csv", ".json": "json", ".xml": "junit", ".prom": "prometheus"}
NOT_IN_XML = re.compile(r"[^\t\n\x20-\uD7FF\uE000-\uFFFD]")
NO_LETTER = re.compile(r"\W", re.ASCII)


class OutputFile(Struct, frozen=True):
    """One `--out` option."""

    format: str
    file: Path

    @staticmethod
    def parse(text: str) -> "OutputFile":
        """FILE, or FORMAT=FILE. Raises Refused for what could not be written after the run."""
        kind, equals, name = text.partition("=")
        file = Path(name if equals else text)
        kind = kind if equals else ENDINGS.get(file.suffix, "")
        if kind not in FORMATS:
            endings = ", ".join(f"{ending} ({kind})" for ending, kind in ENDINGS.items())
            raise Refused(f"--out {text}: name a file that ends with {endings}; or write csv=FILE")
        if not file.name or file.is_dir():
            raise Refused(f"--out {text}: is no file")
        writable(file.parent, "--out")
        return OutputFile(kind, file)

    def write(self, result: RunResult) -> None:
        """Raises Refused."""
        write_file(FORMATS[self.format](result), self.file)


def writable(directory: Path, option: str) -> None:
    """Check before a run that its output directory is writable. Raises Refused."""
    try:
        directory.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise Refused(f"{option} {directory}: {error.strerror}; name another directory") from None
    if not os.access(directory, os.W_OK):
        raise Refused(f"{option} {directory}: can't be written to; name another directory")


def to_csv(result: RunResult) -> bytes:
    """A line for each figure of the whole run, without a time, and for each of its seconds."""
    text = io.StringIO()
    lines = csv.writer(text, lineterminator="\n")
    lines.writerow(("metric", "at_s", "value"))
    lines.writerows((name, "", value) for name, value in result.metrics.items())
    for name, series in result.series.items():
        points = zip(series.times, series.values, strict=True)
        lines.writerows((name, round(at_s, 3), value) for at_s, value in points)
    return text.getvalue().encode()


def to_junit(result: RunResult) -> bytes:
    """Each check is a test, and skipped if it was not checked."""
    checks = [("expect", check) for check in result.expectations]
    checks += [("invariants", check) for check in result.invariants]
    checks.append(("run", Check("nothing went wrong", not result.complaints, "\n".join(result.complaints))))
    failures = sum(not check.holds for _, check in checks)
    suite = ET.Element(
        "testsuite",
        name=result.name,
        tests=str(len(checks) + len(result.not_checked)),
        skipped=str(len(result.not_checked)),
        failures=str(failures),
        errors="0",
        time=f"{result.wall_s:.3f}",
        timestamp=result.started,
    )
    properties = ET.SubElement(suite, "properties")
    for name in ("claim", "mode", "seed", "command", "verdict"):
        ET.SubElement(properties, "property", name=name, value=_xml(str(getattr(result, name))))
    for group, check in checks:
        case = ET.SubElement(suite, "testcase", classname=f"{result.name}.{group}", name=_xml(check.text))
        if not check.holds:
            words = _xml(found(check) or "does not hold")
            ET.SubElement(case, "failure", message=words.partition("\n")[0]).text = words
    for name, reason in result.not_checked.items():
        case = ET.SubElement(suite, "testcase", classname=f"{result.name}.invariants", name=_xml(name))
        ET.SubElement(case, "skipped", message=_xml(reason))
    text = ET.tostring(suite, encoding="unicode")
    return f'<?xml version="1.0" encoding="utf-8"?>\n{text}\n'.encode()


def to_prometheus(result: RunResult) -> bytes:
    registry = CollectorRegistry()
    registry.register(_ResultCollector(result))
    return generate_latest(registry)


class _ResultCollector(Collector):
    """Every metric as a gauge, labelled with its scenario."""

    def __init__(self, result: RunResult) -> None:
        self._result = result

    def collect(self) -> Iterator[GaugeMetricFamily]:
        result, name = self._result, self._result.name
        holds = GaugeMetricFamily("lnsim_holds", "1 if the run passed.", labels=("scenario",))
        holds.add_metric((name,), float(result.holds))
        checks = GaugeMetricFamily(
            "lnsim_expectation_holds", "1 if the check passed.", labels=("scenario", "text")
        )
        for check in result.expectations:
            checks.add_metric((name, check.text), float(check.holds))
        failures = GaugeMetricFamily(
            "lnsim_failures", "Failed payments by reason.", labels=("scenario", "reason")
        )
        yield from (holds, checks)
        for metric, value in result.metrics.items():
            if metric.startswith(FAILURES):
                failures.add_metric((name, metric.removeprefix(FAILURES)), value)
                continue
            figure = GaugeMetricFamily("lnsim_" + NO_LETTER.sub("_", metric), metric, labels=("scenario",))
            figure.add_metric((name,), value)
            yield figure
        yield failures


def _xml(text: str) -> str:
    return NOT_IN_XML.sub("?", text)


FORMATS: dict[str, Callable[[RunResult], bytes]] = {
    "csv": to_csv,
    "json": to_json,
    "junit": to_junit,
    "prometheus": to_prometheus,
}
