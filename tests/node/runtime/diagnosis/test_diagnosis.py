"""A cause hides its consequences in the alarms, the readiness check and the log; and the thresholds of a disk."""

import pytest
from structlog.testing import capture_logs

from node.runtime.diagnosis import alarm
from node.runtime.diagnosis.alarm import AlarmLog, diagnose, readiness
from node.runtime.diagnosis.clock import ClockJumped
from node.runtime.diagnosis.database import DatabaseUnavailable
from node.runtime.diagnosis.disk import DiskFull, DiskLow, DiskSpace, disk_alarms, read_disks

FULL, AWAY, JUMPED = DiskFull("full", ""), DatabaseUnavailable("away", ""), ClockJumped("jumped", "")
LOW = DiskLow("low", "", urgent=False)
GB = 10**9


def test_urgent_alarms_come_first_and_a_cause_hides_its_consequence():
    assert diagnose([LOW, JUMPED, AWAY]) == [AWAY, JUMPED, LOW]
    assert diagnose([JUMPED, AWAY, FULL]) == [FULL, JUMPED]


def test_readiness_gives_the_cause_of_what_blocks_it():
    assert [readiness(raised) for raised in ([FULL, JUMPED], [AWAY, LOW], [AWAY, FULL])] == [
        [],
        ["away"],
        ["full"],
    ]


def test_an_alarm_is_logged_once_and_does_not_end_by_being_hidden(monkeypatch):
    alarm_log = AlarmLog()
    with capture_logs() as lines:
        monkeypatch.setitem(vars(alarm), "log", alarm.logs.get("alarms"))  # the module's may be cached
        for raised in ([AWAY], [AWAY], [AWAY, FULL], []):
            alarm_log.update(raised)
    assert [f"{line['event']} {line['code']}" for line in lines] == [
        "alarm_raised database_unavailable",
        "alarm_raised disk_full",
        "alarm_ended database_unavailable",
        "alarm_ended disk_full",
    ]


@pytest.mark.parametrize(
    ("disk", "raised"),
    [
        (DiskSpace("/d", 2 * GB, 10 * GB), []),
        (DiskSpace("/d", 20 * GB, 2_000 * GB), []),
        (DiskSpace("/d", 0, 0), []),
        (DiskSpace("/d", GB, 10 * GB), [("disk_low", False)]),
        (DiskSpace("/d", GB // 10, 10 * GB), [("disk_low", True)]),
        (DiskSpace("/d", 5 * GB, 10 * GB, free_inodes=10), [("disk_low", False)]),
        (DiskSpace("/d", 4_096, 10 * GB), [("disk_full", True)]),
        (DiskSpace("/d", 5 * GB, 10 * GB, free_inodes=0), [("disk_full", True)]),
        (DiskSpace("/d", 0, 10 * GB, is_read_only=True), [("disk_read_only", True)]),
    ],
)
def test_the_thresholds_of_a_disk(disk, raised):
    assert [(alarm.code, alarm.urgent) for alarm in disk_alarms([disk])] == raised


def test_a_disk_is_read_once_also_for_a_directory_that_is_yet_to_be_made(tmp_path):
    (disk,) = read_disks([tmp_path / "not" / "yet", tmp_path])
    assert 0 < disk.free_bytes <= disk.total_bytes
