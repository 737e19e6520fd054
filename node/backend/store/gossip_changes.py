"""Reads the gossip rows that have changed on PostgreSQL, by the ids of the transactions that wrote them."""

from typing import NamedTuple, cast

from node.backend.store.tables import GOSSIP, GOSSIP_IN_ORDER, GossipRow, RowReader

MARK = "SELECT pg_postmaster_start_time()::text, mod(txid_snapshot_xmin(txid_current_snapshot()), 4294967296)::text"
CHANGED = GOSSIP.query("WHERE age(xmin) <= age(?::text::xid) ORDER BY kind, key")
COUNT = "SELECT count(*) FROM gossip WHERE kind = ?"
KEYS = "SELECT key FROM gossip WHERE kind = ?"


class GossipMark(NamedTuple):
    """Every transaction before `oldest_xid` had ended. Another server, or a restored one, may reuse later ids."""

    server_start: str
    oldest_xid: str


class GossipChanges(NamedTuple):
    mark: GossipMark
    is_whole: bool
    rows: list[GossipRow]  # some may have been read before


def read_changes(reader: RowReader, since: GossipMark | None) -> GossipChanges:
    mark = GossipMark(*map(str, reader.rows(MARK)[0]))
    if since is None or since.server_start != mark.server_start:
        return GossipChanges(mark, True, list(GOSSIP_IN_ORDER.read(reader)))
    return GossipChanges(mark, False, list(CHANGED.read(reader, since.oldest_xid)))


def keys_unless_counted(reader: RowReader, kind: int, count: int) -> list[bytes] | None:
    """None if there are so many rows of this kind. Deleted rows leave no other trace."""
    if reader.rows(COUNT, (kind,)) == [(count,)]:
        return None
    return [cast(bytes, key) for (key,) in reader.rows(KEYS, (kind,))]
