"""Alarms for overdue waits."""

from collections.abc import Iterator

from node.backend.node import Node
from node.backend.wait_table import WaitKind, WaitLimit
from node.backend.waits.monitor import TimedWait
from node.schema.status import AlarmInfo

MAX_ALARMS = 5  # of one kind of wait; the others are counted


def start_alarm(why: str) -> AlarmInfo:
    """The only alarm of a backend that has not started."""
    row = WaitKind.BITCOIND_START.row
    return {"text": f"the backend has not started: {why}", "remedy": row.remedy, "urgent": row.is_urgent}


def wait_alarms(node: Node) -> Iterator[tuple[str, str, bool]]:
    """Each as text, remedy and whether it is urgent."""
    by_wait: dict[WaitKind, list[TimedWait]] = {}
    for timed in node.waits.overdue:
        by_wait.setdefault(timed.waiting.wait, []).append(timed)
    for kind, all_ in by_wait.items():
        row = kind.row
        for timed in all_[:MAX_ALARMS]:
            waiting = timed.waiting
            name = f"{row.subject} {waiting.id.hex()}" if waiting.id else f"the {row.subject} sync"
            age = timed.waited(node.chain.height)
            since = f", for {age} now" if isinstance(row.deadline, WaitLimit) else ", past its deadline"
            yield f"{name} is {waiting.status}{since}", waiting.remedy, row.is_urgent
        if len(all_) > MAX_ALARMS:
            text = f"{len(all_) - MAX_ALARMS:,} more are waiting for {row.awaited}"
            yield text, "`lnnode waits --overdue` lists them", row.is_urgent
