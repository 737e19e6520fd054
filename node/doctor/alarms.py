"""The node's alarms outside the node: for `lnnode doctor`, and for `lnnode alarms` while no backend runs."""

from collections.abc import Iterable, Iterator

from node.config.model import BackendConfig, FrontendConfig
from node.config.tower import TowerConfig
from node.doctor.database import database_alarms
from node.doctor.finding import Finding, Severity, good, of_alarm
from node.inputs.text import printable
from node.runtime.diagnosis.alarm import Alarm, Subject, diagnose
from node.runtime.diagnosis.database import CANNOT_COMMIT
from node.runtime.diagnosis.disk import DISK_FAULTS, disk_alarms, read_disks
from node.runtime.diagnosis.host import directories_of
from node.schema.status import AlarmInfo

ANSWER_S = 5.0  # for a running backend's alarms


def host_alarms(config: BackendConfig) -> list[Alarm]:
    """What this host shows without a backend."""
    return diagnose((*disk_alarms(read_disks(directories_of(config))), *database_alarms(config)))


def disks(config: BackendConfig | FrontendConfig | TowerConfig) -> Iterator[Finding]:
    for disk in read_disks(directories_of(config)):
        alarms = list(disk_alarms([disk]))
        for alarm in alarms:
            yield of_alarm(alarm, Severity.BAD if isinstance(alarm, DISK_FAULTS) else Severity.WARNING)
        if not alarms:
            yield good(f"disk: {disk.path} has {disk.free_bytes / 10**6:,.0f} MB free")


def of_backend(reported: Iterable[AlarmInfo]) -> Iterator[Finding]:
    """A running backend's alarms. Those that are neither urgent nor about a host are only counted."""
    from node.backend.api.alarms import ChainBehind  # noqa: PLC0415 - it declares every kind; a frontend needs none
    from node.backend.api.cause_alarms import ChainUnreachable, NoFrontend  # noqa: PLC0415 - as above

    kinds, others = {kind.code: kind for kind in Alarm.__subclasses__()}, 0
    for info in reported:
        text, remedy = printable(info["text"]), printable(info["remedy"])
        kind = kinds.get(info.get("code", ""))  # none from another release
        if kind is None:
            others += 1
        elif kind in (*CANNOT_COMMIT, ChainUnreachable, ChainBehind):
            yield of_alarm(kind(text, remedy))
        elif kind is not NoFrontend and (info["urgent"] or kind.subject in (Subject.DISK, Subject.CLOCK)):
            yield of_alarm(kind(text, remedy), Severity.WARNING)
        else:  # a backend is set up before its frontends
            others += 1
    if others:
        yield good(f"alarms: `lnnode alarms` lists {others} more")
