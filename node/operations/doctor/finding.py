"""The result of one `lnnode doctor` check: severity, text and remedy."""

from enum import IntEnum

from msgspec import Struct


class Severity(IntEnum):
    GOOD = 0
    WARNING = 1
    BAD = 2


class Finding(Struct, frozen=True):
    level: Severity
    text: str
    mend: str = ""


def good(text: str) -> Finding:
    return Finding(Severity.GOOD, text)


def warn(text: str, mend: str) -> Finding:
    return Finding(Severity.WARNING, text, mend)


def bad(text: str, mend: str) -> Finding:
    return Finding(Severity.BAD, text, mend)
