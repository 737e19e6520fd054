"""The alarms that explain others, and decide readiness. They are cheap, and read only what is in memory."""

from collections.abc import Iterator

from node.backend.node import Node
from node.runtime.diagnosis.alarm import Alarm, Subject
from node.runtime.diagnosis.clock import block_time_alarms
from node.runtime.diagnosis.database import CANNOT_COMMIT, database_unavailable
from node.runtime.diagnosis.disk import DiskStalled, stalled_disk

FAILING_S = 1.0  # a commit that is retried on a new connection raises no alarm
STALLED_S = 4.0  # of one commit or read that neither ends nor fails


class ChainUnreachable(Alarm, subject=Subject.CHAIN, blocks_readiness=True):
    """No bitcoind answers. New channels are refused, and the node can neither see a force close nor sweep.

    Start bitcoind, and check its log and its disk. The node resumes by itself;
    [monitoring](monitoring.md#when-bitcoind-is-unavailable) says what works meanwhile.
    """


class NoFrontend(Alarm, subject=Subject.CLUSTER, caused_by=CANNOT_COMMIT):
    """No frontend has a link to the leader, so no peer can reach the node.

    Start a frontend. If one runs, its `/readyz` or `lnnode doctor` on its host says why it has no link.
    """


class TimersStopped(Alarm, subject=Subject.CLUSTER, blocks_readiness=True):
    """The leader's timers do not finish a tick, so deadlines pass unnoticed. It hands over to a fit standby, and
    systemd's watchdog restarts it.

    Restart the backend, and report this as a bug with its log.
    """


def cause_alarms(node: Node) -> Iterator[Alarm]:
    yield from node.host.alarms()
    if why := stalled_disk(node.succession.watermark_write.waiting_s):
        yield DiskStalled(f"the leader: {why}", "check that volume with `dmesg` and `iostat`", urgent=False)
    if not node.succession.is_ticking:
        yield TimersStopped("the leader's timers have stopped", "restart the backend")
    if alarm := database_alarm(node):
        yield alarm
    if (block := node.last_block) is not None and node.config.network != "regtest":
        now_s = node.runtime.now() - (node.runtime.monotonic() - block.seen_s)
        yield from block_time_alarms(now_s, block.time_s, is_new=block.is_new)
    if node.chain.failure:
        yield ChainUnreachable(
            f"the chain can't be followed: {node.chain.failure}",
            "check that bitcoind is running and reachable",
        )
    if not node.switchboard.links:
        yield NoFrontend(
            "no frontend is connected: no peer can reach the node",
            "start `lnnode frontend`; if one runs, run `lnnode doctor` on its host",
        )


def database_alarm(node: Node) -> Alarm | None:
    journal, store = node.journal, node.store
    if store.lease_left_s == 0:
        why = f"the lease expired ({store.failure or journal.failure or 'or another backend leads'})"
    elif journal.failure and journal.waiting_s >= FAILING_S:
        why = journal.failure
    elif journal.waiting_s >= STALLED_S:
        why = f"a commit has been waiting for {journal.waiting_s:.0f} s"
    elif not (why := store.failure):
        return None
    return database_unavailable(why, is_postgres=bool(node.config.database))
