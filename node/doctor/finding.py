"""The result of one `lnnode doctor` check: severity, text and remedy."""

from collections.abc import Iterable
from enum import IntEnum

from msgspec import Struct

from node.runtime.diagnosis.alarm import Alarm


class Severity(IntEnum):
    GOOD = 0
    WARNING = 1
    BAD = 2


class Finding(Struct, frozen=True):
    level: Severity
    text: str
    mend: str = ""
    code: str = ""  # of the alarm for the same condition, if there is one
    caused_by: tuple[str, ...] = ()  # the codes that hide it


def good(text: str) -> Finding:
    return Finding(Severity.GOOD, text)


def warn(text: str, mend: str) -> Finding:
    return Finding(Severity.WARNING, text, mend)


def bad(text: str, mend: str) -> Finding:
    return Finding(Severity.BAD, text, mend)


def of_alarm(alarm: Alarm, level: Severity = Severity.BAD) -> Finding:
    causes = tuple(cause.code for cause in alarm.caused_by)
    return Finding(level, f"{alarm.subject.name.lower()}: {alarm.text}", alarm.remedy, alarm.code, causes)


def without_consequences(findings: Iterable[Finding]) -> list[Finding]:
    """As in `lnnode alarms`, a cause hides its consequences."""
    listed = list(findings)
    codes = {finding.code for finding in listed}
    return [finding for finding in listed if codes.isdisjoint(finding.caused_by)]
