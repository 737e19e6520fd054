"""Whether PostgreSQL's commits reach a second server."""

from typing import NamedTuple

from node.backend.store.tables import RowReader

# A role without pg_read_all_stats sees each replica, but not its address.
QUERY = (
    "SELECT current_setting('synchronous_standby_names') <> '', "
    "ARRAY(SELECT coalesce(host(client_addr), '') FROM pg_stat_replication WHERE application_name <> 'pg_basebackup'), "
    "(SELECT count(*) FROM pg_replication_slots WHERE slot_type = 'physical' AND NOT temporary)"
)
# Part of each transaction, with an error after which it is retried.
REQUIRE = (
    "DO $$ BEGIN IF current_setting('synchronous_standby_names') = '' THEN "
    "RAISE EXCEPTION 'require_replication is set, and the server waits for no synchronous replica' "
    "USING ERRCODE = 'object_not_in_prerequisite_state'; END IF; END $$"
)


class Replication(NamedTuple):
    """`hosts`: those in the URL. `replicas`: the addresses of the connected ones, empty where unknown."""

    hosts: tuple[str, ...]
    is_synchronous: bool
    replicas: tuple[str, ...]
    slots: int

    @property
    def is_set_up(self) -> bool:
        return len(self.hosts) > 1 or self.is_synchronous or bool(self.replicas or self.slots)


def read_replication(reader: RowReader, hosts: tuple[str, ...]) -> Replication:
    ((is_synchronous, replicas, slots),) = reader.rows(QUERY)
    assert isinstance(replicas, list)
    assert isinstance(slots, int)
    return Replication(hosts, bool(is_synchronous), tuple(replicas), slots)
