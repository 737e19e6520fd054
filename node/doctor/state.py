"""`lnnode doctor` checks that seed, database and watermark match, as a starting backend would."""

from collections.abc import Callable, Iterator

from msgspec import Struct

from node.backend.store import identity, migrations
from node.backend.store.engine import check_engine, check_marks, engine_of
from node.backend.store.store import CommitPosition
from node.backend.store.watermark import Watermark
from node.config.model import BackendConfig
from node.doctor.finding import Finding, bad, good
from node.errors import Refused
from node.wire.ids import NodeId

RECOVERY = "see docs/operate/backup-recovery.md"


class DatabaseSummary(Struct, frozen=True):
    """The node id, schema, position and leader in a PostgreSQL database. Defaults describe an empty one."""

    node_id: bytes | None = None
    position: CommitPosition = CommitPosition(0, 0)
    schema: int = 0
    is_copy: bool = False
    leader: str = ""  # HOSTNAME:PID of the backend whose lease is running
    handover: bytes | None = None  # the mark of `lnnode db migrate`
    wallet_kind: bytes | None = None


def node_id_of(config: BackendConfig) -> NodeId:
    """From the seed. Raises Refused, and OSError where it cannot be read."""
    return identity.load_node_id(config.directory)


def engine(
    config: BackendConfig, *, is_empty: bool, moved: bytes | None = None, handover: bytes | None = None
) -> Iterator[Finding]:
    try:
        check_marks(config, moved, handover)
        check_engine(config, Watermark(config.directory).last_engine(), is_empty=is_empty)
    except (Refused, OSError) as error:
        yield bad(str(error), "the backend refuses to start like this; see docs/operate/database.md")


def postgres(config: BackendConfig, read: Callable[[], DatabaseSummary]) -> Iterator[Finding]:
    found = read()
    if problems := list(engine(config, is_empty=found.node_id is None, handover=found.handover)):
        yield from problems
        return
    watermark = Watermark(config.directory, engine_of(config))
    try:
        migrations.check_version(found.schema, "database")
        if found.node_id is not None:
            identity.check_owner(found.node_id, node_id_of(config))
        try:
            watermark.check(found.position)
        except Refused:  # a running backend may have raised it since we read the database
            watermark.check(read().position)
    except (Refused, OSError) as error:
        yield bad(str(error), RECOVERY)
        return
    if found.is_copy:
        yield bad("database: is a backup, or a replica that lagged behind its primary", RECOVERY)
    elif found.node_id is None:
        yield good("database: is empty; the first start creates a new node in it")
    else:
        yield good(f"database: holds the node of this seed, epoch {found.position.epoch}")
