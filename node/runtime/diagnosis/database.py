"""The alarm for a database that does not answer, which a leader, a standby and the command line all raise."""

from node.runtime.diagnosis.alarm import Alarm, Subject
from node.runtime.diagnosis.disk import DISK_FAULTS


class DatabaseUnavailable(Alarm, subject=Subject.DATABASE, caused_by=DISK_FAULTS, blocks_readiness=True):
    """The database is stopped, frozen or cut off, or the leader's lease has expired. The node sends nothing, frontends
    lose their links, and API calls that need the database fail with `database_unavailable`.

    Start PostgreSQL, and check its disk, its synchronous replica and the network. With SQLite, check the disk. The node
    resumes by itself, and nothing is lost. Do not restore a backup, and do not promote a replica that lags.
    """


class DatabaseDamaged(Alarm, subject=Subject.DATABASE, caused_by=DISK_FAULTS):
    """SQLite has read the file and found it corrupt. The backend does not start on it. This is raised only on such
    proof, never for an I/O error.

    Keep a copy of the whole data directory, and check the disk. Then follow [backup and
    recovery](backup-recovery.md): an old state can lose funds.
    """


CANNOT_COMMIT = (*DISK_FAULTS, DatabaseUnavailable)


def database_unavailable(why: str, *, is_postgres: bool = True) -> Alarm:
    check = (
        "start PostgreSQL, or check its disk, its synchronous replica, the network and `database`"
        if is_postgres
        else "check the disk of data_dir (`dmesg`, `iostat`)"
    )
    return DatabaseUnavailable(
        f"the database does not answer: {why.removeprefix('database: ')}",
        f"{check}; nothing is lost, and the node resumes by itself",
    )
