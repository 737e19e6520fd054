"""Alarms, and the rule that a cause hides its consequences.

To add an alarm, subclass `Alarm` beside the check that yields it. The first paragraph of its docstring says what it
means, and the second what to do; the manual's incident page is generated from them.
"""

import re
from collections.abc import Iterable, Sequence
from enum import IntEnum, auto
from typing import ClassVar, NamedTuple

from node.runtime import logs
from node.schema.status import AlarmInfo

log = logs.get("alarms")


class Subject(IntEnum):
    """Orders alarms of the same urgency: what others depend on comes first."""

    DISK = auto()
    DATABASE = auto()
    CLOCK = auto()
    CHAIN = auto()
    WALLET = auto()
    CLOSES = auto()
    CLUSTER = auto()
    CHANNELS = auto()
    BACKUPS = auto()
    TOWERS = auto()
    SETTINGS = auto()
    FRONTEND = auto()  # a frontend's own, which only its log and `/readyz` show


class _AlarmFields(NamedTuple):
    text: str
    remedy: str
    urgent: bool = True  # money may be lost, or nothing works


class Alarm(_AlarmFields):
    """A condition that needs the operator. Each subclass is one kind, and its name gives the API's `code`."""

    code: ClassVar[str]
    subject: ClassVar[Subject]
    caused_by: ClassVar[tuple[type["Alarm"], ...]]  # while one of these is raised, it is hidden
    blocks_readiness: ClassVar[bool]

    def __init_subclass__(
        cls, subject: Subject, caused_by: tuple[type["Alarm"], ...] = (), blocks_readiness: bool = False
    ) -> None:
        cls.code = re.sub(r"(?<!^)(?=[A-Z])", "_", cls.__name__).lower()
        cls.subject, cls.caused_by, cls.blocks_readiness = subject, caused_by, blocks_readiness

    @property
    def info(self) -> AlarmInfo:
        return {"text": self.text, "remedy": self.remedy, "urgent": self.urgent, "code": self.code}


def diagnose(raised: Iterable[Alarm]) -> list[Alarm]:
    """The alarms that no other one explains, the most urgent first."""
    alarms = list(raised)
    kinds = set(map(type, alarms))
    shown = (alarm for alarm in alarms if kinds.isdisjoint(alarm.caused_by))
    return sorted(shown, key=lambda alarm: (not alarm.urgent, alarm.subject))


def readiness(raised: Iterable[Alarm]) -> list[str]:
    """Why a process is not ready: each alarm that blocks it, or the cause that hides that alarm."""
    alarms = list(raised)
    blocking = {type(alarm) for alarm in alarms if alarm.blocks_readiness}
    for _ in alarms:  # a cause may have a cause
        blocking |= {type(alarm) for alarm in alarms for kind in blocking if type(alarm) in kind.caused_by}
    return [alarm.text for alarm in diagnose(alarms) if type(alarm) in blocking]


class AlarmLog:
    """Logs when each kind of alarm begins and ends. Mutable."""

    def __init__(self) -> None:
        self._logged: list[str] = []

    def update(self, raised: Sequence[Alarm]) -> None:
        """`raised` includes the hidden ones, which have not ended."""
        codes = {alarm.code for alarm in raised}
        for code in self._logged:
            if code not in codes:
                log.info("alarm_ended", code=code)
        self._logged = [code for code in self._logged if code in codes]
        for alarm in diagnose(raised):
            if alarm.code not in self._logged:
                self._logged.append(alarm.code)
                log.warning(
                    "alarm_raised", code=alarm.code, text=alarm.text, remedy=alarm.remedy, urgent=alarm.urgent
                )
