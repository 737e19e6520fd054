"""Alarms for overdue waits."""

from collections.abc import Iterator

from node.backend.api.cause_alarms import NoFrontend
from node.backend.node import Node
from node.backend.wait_table import WaitKind, WaitLimit
from node.backend.waits.monitor import TimedWait
from node.runtime.diagnosis.alarm import Alarm, Subject
from node.runtime.diagnosis.database import CANNOT_COMMIT

MAX_ALARMS = 5  # of one kind of wait; the others are counted


class BackendStarting(Alarm, subject=Subject.CHAIN, caused_by=CANNOT_COMMIT, blocks_readiness=True):
    """The backend has not started, usually because bitcoind is unreachable or still syncing. Other API calls fail
    with `starting`.

    Start bitcoind, or let it sync. Check `bitcoind.url` and the credentials.
    """


class WaitOverdue(Alarm, subject=Subject.CHANNELS):
    """A channel, payment, order or sync has [waited too long](../reference/waits.md) for a peer, the chain or another
    program.

    Follow the alarm's remedy. `lnnode waits --overdue` lists all of them.
    """


class PeerOffline(Alarm, subject=Subject.CHANNELS, caused_by=(*CANNOT_COMMIT, NoFrontend)):
    """A peer with channels has been disconnected for long.

    `lnnode waits` shows why dialling fails, and `lnnode connect` gives a new address. Force-close if the peer is gone
    for good.
    """


def start_alarm(why: str) -> Alarm:
    row = WaitKind.BITCOIND_START.row
    return BackendStarting(f"the backend has not started: {why}", row.remedy, row.is_urgent)


def wait_alarms(node: Node) -> Iterator[Alarm]:
    by_wait: dict[WaitKind, list[TimedWait]] = {}
    for timed in node.waits.overdue:
        by_wait.setdefault(timed.waiting.wait, []).append(timed)
    for kind, all_ in by_wait.items():
        row, alarm = kind.row, PeerOffline if kind is WaitKind.PEER_OFFLINE else WaitOverdue
        for timed in all_[:MAX_ALARMS]:
            waiting = timed.waiting
            name = f"{row.subject} {waiting.id.hex()}" if waiting.id else f"the {row.subject} sync"
            age = timed.waited(node.chain.height)
            since = f", for {age} now" if isinstance(row.deadline, WaitLimit) else ", past its deadline"
            yield alarm(f"{name} is {waiting.status}{since}", waiting.remedy, urgent=row.is_urgent)
        if len(all_) > MAX_ALARMS:
            text = f"{len(all_) - MAX_ALARMS:,} more are waiting for {row.awaited}"
            yield alarm(text, "`lnnode waits --overdue` lists them", urgent=row.is_urgent)
