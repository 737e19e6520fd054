"""The isolation check: a peer's messages change only its own rows, apart from HTLCs that the node relays.

It compares the whole database before and after. A change that nothing here allows is a violation, in a new table too.
"""

from collections.abc import Iterator
from typing import Any

from msgspec import msgpack
from msgspec.structs import replace

from node.backend.store.tables import TABLES, RowReader
from node.channel.model import Channel, ChannelLifecycle, decode
from node.payment.lsps.order import ChannelOrder

Rows = dict[str, dict[tuple[Any, ...], Any]]  # by table and key

# Written by timers and for any connection. No claim depends on them.
STATISTICS = frozenset({"sessions", "peer_uptime", "channel_uptime", "balance_samples", "days"})
OF_RELAYED_HTLCS = frozenset(
    {"forwards", "not_forwarded", "seen_onions", "tower_queue", "tower_sessions", "towers"}
)
OF_TRANSACTIONS = frozenset(
    {"publishes", "wallet_transactions"}
)  # a close takes UTXOs, and replaces fee bumps
APPEND_ONLY = frozenset({"forwarded", "invoices", "labels", "gone_htlcs", "tower_channels"})
# Prefixes of the keys in `meta` that are counters or the wallet's. The others are modes of the whole node.
BOOKKEEPING = (
    "htlc_losses",  # by peer; their sum counts against the exposure limit of the node
    *("commits", "standby:", "backup_sequence", "observation_", "graph_synced_until", "trail", "splice "),
    *("wallet_state", "wallet_address", "fee_bump_inputs", "fundings", "funding_ancestors"),
)
CHANNEL_COLUMNS = ("channel_id", "key_index", "scope")
OF_CONNECTION = frozenset({"link", "height", "features", "quiescence"})
OF_UPDATES = frozenset(
    {
        *("local_commit", "remote_commit", "remote_next", "revocations", "revoked_last", "unsigned_changes"),
        *("offered", "received", "next_offered_id", "next_received_id", "feerates"),
        *("local_view", "remote_view", "totals", "splicing"),
    }
)


def read_rows(store: RowReader) -> Rows:
    tables = (table for name, table in TABLES.items() if name not in STATISTICS)
    return {table.name: {row[: table.keys]: row for row in table.all.read(store)} for table in tables}


def isolation_errors(before: Rows, after: Rows, sender: bytes) -> Iterator[str]:
    """What `sender` has changed, and must not."""
    # the older row wins: a peer does not come to own an id by taking it over
    channels = [(row, decode(row.data)) for rows in (after, before) for row in rows["channels"].values()]
    owners = {key: each.remote_node_id for row, each in channels for key in (row.channel_id, row.key_index)}
    closed = {
        key for row in before["channels"].values() if row.closed for key in (row.channel_id, row.key_index)
    }
    has_relayed = any(before[name] != after[name] for name in ("forwards", "not_forwarded", "seen_onions"))
    reached = {sender, *_jit_clients(before, after, sender)}
    for table in (name for name in before if name not in OF_RELAYED_HTLCS | OF_TRANSACTIONS):
        for key in before[table] | after[table]:
            old, new = before[table].get(key), after[table].get(key)
            if old == new or (old is None and table in APPEND_ONLY):
                continue
            row: Any = old or new
            verb = "added" if old is None else "deleted" if new is None else "changed"
            channel_key = next((getattr(row, name) for name in CHANNEL_COLUMNS if name in row._fields), None)
            owner = owners.get(channel_key) or _node_id(table, row)
            if table == "channels":
                yield from _channel_errors(old, new, is_senders=owner in reached, has_relayed=has_relayed)
            elif table == "meta":
                if not row.key.startswith(BOOKKEEPING):
                    yield f"{verb} the node's `{row.key}`"
            elif channel_key in closed and table == "closed_channels":
                yield f"{verb} a closed channel's row in `{table}`"
            elif owner not in reached and not (channel_key in closed and new is None):
                yield f"{verb} a row in `{table}` that is not its own"


def _jit_clients(before: Rows, after: Rows, sender: bytes) -> Iterator[bytes]:
    """An HTLC that pays for a JIT channel is relayed too: the order and its channel begin and end with it."""
    channels = (decode(row.data) for rows in (before, after) for row in rows["channels"].values())
    if any(channel.remote_node_id == sender and channel.received for channel in channels):
        changed = (
            row for key, row in before["lsp_orders"].items() if after["lsp_orders"].get(key, row) != row
        )
        yield from filter(None, (_node_id("lsp_orders", row) for row in changed))


def _node_id(table: str, row: Any) -> bytes | None:
    if table == "lsp_orders":
        return msgpack.decode(row.data, type=ChannelOrder).node_id
    return getattr(row, "node_id", None)


def _channel_errors(old: Any, new: Any, *, is_senders: bool, has_relayed: bool) -> Iterator[str]:
    name, verb = (
        (old or new).channel_id.hex()[:8],
        "added" if old is None else "deleted" if new is None else "changed",
    )
    if old is not None and old.closed:
        yield f"{verb} closed channel {name}"
    elif new is not None and _is_stale(decode(new.data)) and not (old and _is_stale(decode(old.data))):
        yield f"made channel {name} count as outdated, although the database is current"
    elif is_senders:
        return
    elif old is None or new is None:
        yield f"{verb} channel {name} of another peer"
    else:
        one, other = decode(old.data), decode(new.data)
        has_new_feerate = one.is_opener and one.feerates != other.feerates  # by the node's own timer
        allowed = OF_CONNECTION | OF_UPDATES if has_relayed or has_new_feerate else OF_CONNECTION
        if has_relayed and one.spent and other.spent:  # an update revokes the commitment in the mempool
            one = replace(one, spent=replace(one.spent, kind=other.spent.kind))
        names = (field for field in Channel.__struct_fields__ if field not in allowed)
        if changed := [field for field in names if getattr(one, field) != getattr(other, field)]:
            yield f"changed {', '.join(changed)} in channel {name} of another peer"


def _is_stale(channel: Channel) -> bool:
    return channel.restart.is_old_copy or channel.phase is ChannelLifecycle.DATA_LOSS
