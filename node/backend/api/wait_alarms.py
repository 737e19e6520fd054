"""Alarms for overdue waits."""

from collections.abc import Iterator, Mapping
from datetime import UTC, datetime

from node.backend.api.cause_alarms import NoFrontend
from node.backend.api.handlers.graph import alias_of
from node.backend.books.totals import DAY_S
from node.backend.node import Node
from node.backend.waits.monitor import TimedWait
from node.channel.model import ENDED, SAT
from node.inputs.text import quoted
from node.runtime.diagnosis.alarm import Alarm, Subject
from node.runtime.diagnosis.database import CANNOT_COMMIT
from node.waits.wait_table import WaitKind, WaitLimit
from node.wire.ids import NodeId

MAX_ALARMS = 5  # of one kind of wait; the others are counted
LONG_ABSENCE_S = 7 * DAY_S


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


class PeerAbsent(Alarm, subject=Subject.CHANNELS, caused_by=(*CANNOT_COMMIT, NoFrontend)):
    """A peer with channels has not been seen for a week of our own uptime. Our balance with it earns nothing.

    `lnnode peers` and `lnnode profit` show its history. Contact its operator, or use `lnnode close --force`.
    """


def start_alarm(why: str) -> Alarm:
    row = WaitKind.BITCOIND_START.row
    return BackendStarting(f"the backend has not started: {why}", row.remedy, row.is_urgent)


def wait_alarms(node: Node) -> Iterator[Alarm]:
    by_wait: dict[WaitKind, list[TimedWait]] = {}
    absent_s: dict[NodeId, float] = {}
    for timed in node.waits.overdue:
        peer = timed.waiting.peer if timed.waiting.wait is WaitKind.PEER_OFFLINE else None
        if peer is not None and (offline_s := node.uptime.absent_s(peer)) >= LONG_ABSENCE_S:
            absent_s[peer] = offline_s
        else:
            by_wait.setdefault(timed.waiting.wait, []).append(timed)
    yield from _absent_peers(node, absent_s)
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


def _absent_peers(node: Node, absent_s: Mapping[NodeId, float]) -> Iterator[Alarm]:
    """The longest absence first."""
    for peer in sorted(absent_s, key=absent_s.__getitem__, reverse=True)[:MAX_ALARMS]:
        alias, seen_s = alias_of(node.graph.nodes.get(peer)), node.uptime.last_seen_s(peer)
        name = f"{peer.hex()} ({quoted(alias)})" if alias else peer.hex()
        seen = "" if seen_s is None else f", last seen on {datetime.fromtimestamp(seen_s, UTC):%Y-%m-%d}"
        channels = [r.channel for r in node.channels.of_peer(peer) if r.channel.phase not in ENDED]
        yield PeerAbsent(
            f"peer {name} has been offline for {absent_s[peer] // DAY_S:.0f} days{seen}; its channels hold "
            f"{sum(channel.local_msat for channel in channels) // SAT:,} sat of ours",
            f"`lnnode connect {peer.hex()}@HOST:PORT` gives a new address; if it is gone for good, run `lnnode close "
            "--force` on its channels",
            urgent=False,
        )
    if len(absent_s) > MAX_ALARMS:
        text = f"{len(absent_s) - MAX_ALARMS:,} more peers have been offline for a week or longer"
        yield PeerAbsent(text, "`lnnode peers` shows when each was last seen", urgent=False)
