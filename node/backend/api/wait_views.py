"""Waits as the API shows them, and their alarms."""

from collections.abc import Iterator

from node.backend.api.node import Node
from node.backend.api.views import View
from node.backend.wait_table import Limit, Wait
from node.backend.waits.monitor import Timed

MAX_ALARMS = 5  # of one kind of wait; the others are counted


def wait(node: Node, timed: Timed) -> View:
    waiting, row = timed.waiting, timed.waiting.wait.row
    return {
        "wait": waiting.wait.label,
        "subject": row.subject,
        "id": waiting.id.hex(),
        "node_id": None if waiting.peer is None else waiting.peer.hex(),
        "status": waiting.status,
        "waited_s": round(timed.waited_s),
        "due_s": waiting.due_s,
        "due_height": waiting.due_height,
        "waited": str(timed.waited(node.chain.height)),
        "reconnections": timed.reconnections,
        "overdue": timed.is_overdue,
        "remedy": waiting.remedy if timed.is_overdue else "",
    }


def start_alarm(why: str) -> View:
    """The only one of a backend that has not started."""
    row = Wait.BITCOIND_START.row
    return {"text": f"the backend has not started: {why}", "remedy": row.remedy, "urgent": row.is_urgent}


def wait_troubles(node: Node) -> Iterator[tuple[str, str, bool]]:
    """Each as text, remedy and whether it is urgent."""
    by_wait: dict[Wait, list[Timed]] = {}
    for timed in node.waits.overdue:
        by_wait.setdefault(timed.waiting.wait, []).append(timed)
    for kind, all_ in by_wait.items():
        row = kind.row
        for timed in all_[:MAX_ALARMS]:
            waiting = timed.waiting
            name = f"{row.subject} {waiting.id.hex()}" if waiting.id else f"the {row.subject} sync"
            age = timed.waited(node.chain.height)
            since = f", for {age} now" if isinstance(row.deadline, Limit) else ", past its deadline"
            yield f"{name} is {waiting.status}{since}", waiting.remedy, row.is_urgent
        if len(all_) > MAX_ALARMS:
            text = f"{len(all_) - MAX_ALARMS:,} more are waiting for {row.awaited}"
            yield text, "`lnnode waits --overdue` lists them", row.is_urgent
