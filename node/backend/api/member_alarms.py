"""Alarms for cluster members, join tokens and certificates."""

from collections.abc import Iterator

from node.backend.api.cause_alarms import ChainUnreachable, NoFrontend
from node.backend.api.redundancy_alarms import redundancy_alarms
from node.backend.members.membership import DOWN_AFTER_S, ClusterMembership
from node.backend.members.registry import day
from node.backend.members.tokens import command_for, id_of, members_of
from node.backend.node import Node
from node.backend.store.tables import MemberRow
from node.inputs.text import printable
from node.membership.files import firewall_failure
from node.runtime.diagnosis.alarm import Alarm, Subject
from node.runtime.diagnosis.clock import SET_THE_CLOCK, ClockJumped, ClockWrong, duration
from node.runtime.diagnosis.database import CANNOT_COMMIT
from node.runtime.diagnosis.disk import DISK_FAULTS, disk_alarms
from node.runtime.tls.mutual import DAY_S, EXPIRES_SOON_DAYS

URGENT_DAYS = 7
MAX_SKEW_S = 120
MAX_REPORTED = 300  # characters
BACKUP_LATE_S = 60
TOKEN_NOTICE_S = 7 * DAY_S


class RevocationListUnusable(Alarm, subject=Subject.CLUSTER):
    """The offline CA's revocation list cannot be read, so no frontend is admitted.

    Copy `revoked.pem` from the CA's directory again.
    """


class CertificateNotInUse(Alarm, subject=Subject.CLUSTER, caused_by=(*DISK_FAULTS, ClockWrong)):
    """The leader's new certificate cannot be written or loaded. The former one stays in use.

    Fix the file that the alarm names before the next restart.
    """


class StandbyDown(Alarm, subject=Subject.CLUSTER, caused_by=(*CANNOT_COMMIT, ChainUnreachable)):
    """A standby does not call the leader, or reports that it could not take over.

    Start it and read its log, or run `lnnode remove NAME`.
    """


class FrontendDown(Alarm, subject=Subject.CLUSTER, caused_by=(*CANNOT_COMMIT, NoFrontend)):
    """A frontend has had no link to the leader for 10 s. After a scale-in, this ends when it leaves the membership.

    Start it and read its log, or run `lnnode remove NAME`.
    """


class BalancerDown(Alarm, subject=Subject.CLUSTER, caused_by=(*CANNOT_COMMIT, NoFrontend)):
    """A balancer does not follow the membership, or its HAProxy is down or reaches no frontend.

    Start HAProxy and its follower, and check the frontends' firewall; or run `lnnode remove NAME`.
    """


class TorDown(Alarm, subject=Subject.CLUSTER, caused_by=(*CANNOT_COMMIT, NoFrontend)):
    """A Tor host does not call the leader, or reports that Tor is down, serves nothing, or reaches no frontend.

    Run `lntor status` on its host, or `lnnode remove NAME`.
    """


class TowerNotInUse(Alarm, subject=Subject.TOWERS, caused_by=CANNOT_COMMIT):
    """A tower that has joined the cluster does not call the leader, or does not follow the chain.

    Start it and read its log, or run `lnnode remove NAME`.
    """


class MemberWarning(Alarm, subject=Subject.CLUSTER, caused_by=CANNOT_COMMIT):
    """A member cannot update its firewall or HAProxy, or cannot keep the static channel backup.

    Fix that on its host. It retries by itself.
    """


class CaRotationWaits(Alarm, subject=Subject.CLUSTER, caused_by=CANNOT_COMMIT):
    """The rotation of the CA waits for a member that is down.

    Start the member, or run `lnnode remove NAME`.
    """


class NoOffHostBackup(Alarm, subject=Subject.BACKUPS, caused_by=CANNOT_COMMIT):
    """No frontend on another host keeps the newest static channel backup.

    Start or upgrade a frontend. `lnnode members` shows why one fails.
    """


class TokenExpires(Alarm, subject=Subject.CLUSTER, caused_by=(ClockWrong,)):
    """The last reusable token of an autoscaling group expires soon, or has expired.

    Give new frontends a new token, or revoke this one.
    """


class CertificateExpires(Alarm, subject=Subject.CLUSTER, caused_by=(ClockWrong,)):
    """A member's certificate expires within 30 days, or has expired. It is urgent in the last 7.

    Start the member: it renews by itself. After the expiry it needs `lnnode join` with a new token. With an offline
    CA, issue a new certificate.
    """


class MemberDiskLow(Alarm, subject=Subject.DISK):
    """The disk of a frontend, standby, tower or balancer is nearly full, full or read-only. It may fail to store its
    next certificate or the static channel backup, and a standby could not take over.

    Make room on that host, or repair its file system. `lnnode doctor` there has the details.
    """


class FrontendClockWrong(Alarm, subject=Subject.CLOCK, caused_by=(ClockJumped, ClockWrong)):
    """A frontend's clock is more than two minutes from the leader's. It may drop valid gossip, and refuse
    certificates.

    Run an NTP client on both hosts.
    """


def member_warning(membership: ClusterMembership, row: MemberRow) -> str:
    if row.name == membership.name:
        return firewall_failure() if membership.is_managed else ""
    report = membership.reports.get(row.name)
    return report.warning if report else ""


def member_alarms(node: Node) -> Iterator[Alarm]:
    membership, tls = node.membership, node.membership.tls
    yield from member_host_alarms(node)
    yield from redundancy_alarms(node)
    if tls is None:
        return
    if tls.crl_error:
        yield RevocationListUnusable(
            f"no frontend is admitted: {tls.crl_error}", "copy revoked.pem from the CA's directory"
        )
    if error_text := membership.failure or tls.files_error:
        yield CertificateNotInUse(
            f"this backend's new certificate is not in use: {error_text}",
            "fix it before the next restart",
            urgent=False,
        )
    yield from _expiring(node, tls.expires_s)
    if not membership.is_managed or node.runtime.now() - membership.since_s < DOWN_AFTER_S:
        return
    towers = {each.record.member for each in node.towers.by_key.values()}  # these have alarms of their own
    for row in membership.registry.active:
        if membership.state(row) == "down":
            yield from _down(membership, row)
        if row.role == "tower" and row.name not in towers and (why := membership.tower_error(row.name)):
            yield TowerNotInUse(
                f'the tower "{row.name}" is not in use: {printable(why)}',
                _start_or_remove(row.name),
                urgent=False,
            )
        if warning := member_warning(membership, row):
            yield MemberWarning(
                f'"{row.name}" reports: {printable(warning)}',
                "fix that on its host; it retries by itself",
                urgent=False,
            )
    yield from _backup_missing(node)
    yield from _token_expiring(node)
    for name in membership.issuer.waiting_for:
        if membership.state(membership.registry.rows[name]) == "down":
            yield CaRotationWaits(
                f'the CA rotation waits for "{name}", which is down', _start_or_remove(name), urgent=False
            )


def _down(membership: ClusterMembership, row: MemberRow) -> Iterator[Alarm]:
    report, remedy = membership.reports.get(row.name), _start_or_remove(row.name)
    trouble = printable(report.trouble) if report else ""
    why = trouble or "it does not call the leader"
    match row.role:
        case "backend":
            yield StandbyDown(f'the standby "{row.name}" could not take over: {why}', remedy, urgent=False)
        case "balancer":
            state = f"serves no peer: {trouble}" if trouble else "does not follow the membership"
            yield BalancerDown(f'the balancer "{row.name}" {state}', remedy, urgent=False)
        case "tor":
            yield TorDown(f'the Tor host "{row.name}" is down: {why}', remedy, urgent=False)
        case "frontend" if membership.unlinked_s(row) > DOWN_AFTER_S:
            yield FrontendDown(f'the frontend "{row.name}" has no link to the leader', remedy, urgent=False)


def member_host_alarms(node: Node) -> Iterator[Alarm]:
    """For the disks and clocks of the other members."""
    membership = node.membership
    for name, link in node.switchboard.links.items():
        if abs(skew_s := link.clock_skew_s or 0.0) > MAX_SKEW_S:
            side = "ahead of" if skew_s > 0 else "behind"
            text = f'the clock of the frontend "{name}" is {duration(skew_s)} {side} the leader\'s'
            yield FrontendClockWrong(text, f"on both hosts, {SET_THE_CLOCK}", urgent=False)
    own_sizes = {disk.total_bytes for disk in node.host.disks}
    for name, report in membership.reports.items():
        row = membership.registry.rows.get(name)
        if row is None or node.runtime.now() - report.at_s > DOWN_AFTER_S:
            continue
        is_here = row.host == node.config.cluster.host  # a disk that it shares with us has its own alarm
        for alarm in disk_alarms(
            disk for disk in report.disks if not (is_here and disk.total_bytes in own_sizes)
        ):
            text = f'"{name}" reports: {printable(alarm.text)[:MAX_REPORTED]}'
            yield MemberDiskLow(text, f"on its host, {alarm.remedy}", urgent=False)


def _backup_missing(node: Node) -> Iterator[Alarm]:
    membership = node.membership
    own = membership.registry.rows[membership.name].host
    kept = [membership.has_backup(row) for row in membership.registry.active if row.host != own]
    if False in kept and True not in kept and node.runtime.now() - membership.backup_since_s > BACKUP_LATE_S:
        yield NoOffHostBackup(
            "no frontend on another host keeps the newest static channel backup",
            "start or upgrade a frontend; `lnnode members` shows why one fails",
            urgent=False,
        )


def _token_expiring(node: Node) -> Iterator[Alarm]:
    """Warn before a reusable token expires, or an autoscaling group finds out when it next adds a frontend."""
    membership = node.membership
    reusable = [row for row in membership.tokens.rows.values() if row.max_members]
    for row in reusable:
        notice_s = min(TOKEN_NOTICE_S, (row.expires_s - row.created_s) / 4)
        is_last = not any(each.subnet == row.subnet and each.expires_s > row.expires_s for each in reusable)
        left_s = row.expires_s - node.runtime.now()
        if left_s < notice_s and is_last and members_of(row, membership.registry.active):
            yield TokenExpires(
                f"the reusable token {id_of(row)} {'expires' if left_s > 0 else 'expired'} on {day(row.expires_s)}",
                f"give new frontends one from `{command_for(row)}`, or run `lnnode revoke-token {id_of(row)}`",
                urgent=False,
            )


def _expiring(node: Node, own_s: float) -> Iterator[Alarm]:
    membership = node.membership
    expiries = {row.name: float(row.expires_s) for row in membership.registry.active} | {
        membership.name: own_s
    }
    for name, expires_s in expiries.items():
        days = (expires_s - node.runtime.now()) / DAY_S
        if days >= EXPIRES_SOON_DAYS:
            continue
        remedy = f"renew it with `lnnode certs issue {name}`, or `lnnode remove {name}` if it is gone"
        if membership.is_managed:
            remedy = f"it renews itself while it runs and reaches the join endpoint; {_start_or_remove(name)}"
        verb = "expired" if days < 0 else "expires"
        yield CertificateExpires(
            f'the certificate of "{name}" {verb} on {day(expires_s)}', remedy, urgent=days < URGENT_DAYS
        )


def _start_or_remove(name: str) -> str:
    return f"start it and read its log, or run `lnnode remove {name}`"
