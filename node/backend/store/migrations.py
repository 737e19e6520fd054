"""Schema migrations from older releases, the same for SQLite and PostgreSQL.

A change to a table, or to what a row's `data` holds, raises `store.SCHEMA_VERSION` once per release and adds
a step here. The step is empty if old rows need no change, so that the older release still refuses what it
would misread.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Protocol

import msgspec

from node.backend.store.rebalances import rebalance_rows
from node.backend.store.store import SCHEMA_VERSION
from node.backend.store.tables import CLOSED, CLOSED_CHANNELS, REBALANCES, Parameters, secret_tag
from node.channel.model import decode
from node.errors import ErrorCode, Refused
from node.payment.send import OutgoingPayment


class RunSql(Protocol):
    """Run a statement (types by SQLite's names, `?` for parameters) within the transaction; the rows that it found."""

    def __call__(self, sql: str, parameters: Parameters = (), /) -> list[tuple[object, ...]]: ...


Step = str | Callable[[RunSql], None]  # a function where rows have to be read and rewritten

_NOT_DATED = "SELECT payment_hash, data FROM invoices WHERE made = 0 LIMIT 10000"  # at once: some megabytes


def _date_invoices(run: RunSql) -> None:
    """Numbers for the rows of before, from the times that they hold."""
    made = paid = 0
    while rows := run(_NOT_DATED):
        for payment_hash, data in rows:
            assert isinstance(data, bytes)
            row = msgspec.msgpack.decode(data)
            made = max(made + 1, int(row["created_s"] * 1_000_000))
            received_s = row.get("received_s", 0.0)
            if received_s:
                paid = max(paid + 1, int(received_s * 1_000_000))
            of_row = (made, paid if received_s else 0, payment_hash)
            run("UPDATE invoices SET made = ?, paid = ? WHERE payment_hash = ?", of_row)


_PAYMENTS_AFTER = (
    "SELECT payment_hash, data FROM payments WHERE payment_hash > ? ORDER BY payment_hash LIMIT 10000"
)
# The wording of releases up to 0.2.0, which had no codes; the first that is part of a reason counts.
_FAILURE_WORDS = {
    "timed out": ErrorCode.TIMEOUT,
    "IncorrectOrUnknown": ErrorCode.INCORRECT_PAYMENT_DETAILS,
    "our channels can send": ErrorCode.INSUFFICIENT_BALANCE,
    "no usable channel": ErrorCode.INSUFFICIENT_BALANCE,
    "no route": ErrorCode.NO_ROUTE,
    "payee: ": ErrorCode.PAYEE_REJECTED,
}


def _code_payments(run: RunSql) -> None:
    """A failure code for each payment that has failed, or may yet for the reason that it holds."""
    after: object = b""
    while rows := run(_PAYMENTS_AFTER, (after,)):
        for payment_hash, data in rows:
            assert isinstance(data, bytes)
            payment = msgspec.msgpack.decode(data)
            reason = payment.get("last_reason") if isinstance(payment, dict) else None
            if not reason or payment.get("phase") == "settled":
                continue
            codes = (code for words, code in _FAILURE_WORDS.items() if words in reason)
            other = ErrorCode.ROUTE_FAILED if payment.get("route") else ErrorCode.PAYMENT_ERROR
            coded = msgspec.msgpack.encode(payment | {"failure_code": next(codes, other)})
            run("UPDATE payments SET data = ? WHERE payment_hash = ?", (coded, payment_hash))
        after = rows[-1][0]


_HASHES_AT_ONCE = 500  # in one statement


class _PaymentPhase(msgspec.Struct):
    phase: str = ""


def _mark_settled_payments(run: RunSql) -> None:
    after: object = b""
    while rows := run(_PAYMENTS_AFTER, (after,)):
        settled = [payment_hash for payment_hash, data in rows if _is_settled(data)]
        for start in range(0, len(settled), _HASHES_AT_ONCE):
            some = tuple(settled[start : start + _HASHES_AT_ONCE])
            run(f"UPDATE payments SET settled = 1 WHERE payment_hash IN ({', '.join('?' * len(some))})", some)  # noqa: S608 - placeholders
        after = rows[-1][0]


def _index_closed_channels(run: RunSql) -> None:
    after: object = b""
    while rows := run(CLOSED_CHANNELS.sql, (after, _HASHES_AT_ONCE)):
        for channel_id, _, data, _ in rows:
            assert isinstance(data, bytes)
            with suppress(msgspec.DecodeError):  # the damage is reported when the row is read
                run(CLOSED.add, (channel_id, decode(data).remote_node_id))
        after = rows[-1][0]


def _is_settled(data: object) -> bool:
    assert isinstance(data, bytes)
    try:
        return msgspec.msgpack.decode(data, type=_PaymentPhase).phase == "settled"
    except msgspec.ValidationError:  # not a payment: the damage is reported when the row is read
        return False


_INVOICES_AFTER = (
    "SELECT payment_hash, data FROM invoices WHERE payment_hash > ? ORDER BY payment_hash LIMIT 10000"
)


def _tag_invoices(run: RunSql) -> None:
    after: object = b""
    while rows := run(_INVOICES_AFTER, (after,)):
        for payment_hash, data in rows:
            assert isinstance(data, bytes)
            if promise := msgspec.msgpack.decode(data).get("state", {}).get("promise"):
                tag = secret_tag(promise["payment_secret"])
                run("UPDATE invoices SET secret_tag = ? WHERE payment_hash = ?", (tag, payment_hash))
        after = rows[-1][0]


_SETTLED_AFTER = (
    "SELECT payment_hash, data, turn FROM payments WHERE payment_hash > ? AND settled + 0 = 1 "
    "ORDER BY payment_hash LIMIT 10000"
)


class _PaymentEnds(msgspec.Struct):
    source: bytes
    destination: bytes


def _list_rebalances(run: RunSql) -> None:
    """Each is dated as `lnnode history` dates it."""
    after: object = b""
    while rows := run(_SETTLED_AFTER, (after,)):
        for _, data, turn in rows:
            assert isinstance(data, bytes)
            assert isinstance(turn, int)
            with suppress(msgspec.DecodeError):  # the damage is reported when the row is read
                ends = msgspec.msgpack.decode(data, type=_PaymentEnds)
                if ends.source == ends.destination:
                    payment = msgspec.msgpack.decode(data, type=OutgoingPayment)
                    ended_us = int((payment.ended_s or payment.begun_s) * 1_000_000) or turn
                    for row in rebalance_rows(payment, ended_us):
                        run(REBALANCES.add, row)
        after = rows[-1][0]


_OF_A_FORWARD = (
    "in_channel INTEGER NOT NULL, out_channel INTEGER NOT NULL, in_msat INTEGER NOT NULL, out_msat INTEGER NOT NULL, "
    "took_ms INTEGER NOT NULL, failure TEXT NOT NULL"
)
_OF_AN_OFFER = "id BLOB PRIMARY KEY, made INTEGER NOT NULL, kept_until_s INTEGER NOT NULL, data BLOB NOT NULL"
_DAYS = (
    "CREATE TABLE days (day INTEGER PRIMARY KEY, forwarded INTEGER NOT NULL, not_forwarded INTEGER NOT NULL, "
    "forwarded_msat INTEGER NOT NULL, forward_fees_msat INTEGER NOT NULL, "
    "sent INTEGER NOT NULL, not_sent INTEGER NOT NULL, sent_msat INTEGER NOT NULL, sent_fees_msat INTEGER NOT NULL, "
    "received INTEGER NOT NULL, received_msat INTEGER NOT NULL, lost_sat INTEGER NOT NULL, "
    "rebalanced INTEGER NOT NULL, rebalanced_msat INTEGER NOT NULL, rebalance_fees_msat INTEGER NOT NULL)"
)

# Keyed by the schema version that they migrate from.
MIGRATIONS: dict[int, tuple[Step, ...]] = {
    1: (  # there was none on PostgreSQL
        "ALTER TABLE payments ADD COLUMN turn INTEGER NOT NULL DEFAULT 0",
        "UPDATE payments SET turn = rowid",
        "CREATE INDEX payments_turn ON payments (turn)",
        (
            "CREATE TABLE sessions (node_id BLOB PRIMARY KEY, frontend_id TEXT NOT NULL, number INTEGER NOT NULL, "
            "received INTEGER NOT NULL, sent INTEGER NOT NULL) WITHOUT ROWID"
        ),
        "CREATE TABLE peer_terms (channel_id BLOB PRIMARY KEY, data BLOB NOT NULL) WITHOUT ROWID",
    ),
    2: (  # release 0.1.0; channels have learned more since, what they knew means the same
        (
            "CREATE TABLE gone_htlcs (channel_id BLOB NOT NULL, last_number INTEGER NOT NULL, "
            "first_number INTEGER NOT NULL, data BLOB NOT NULL, PRIMARY KEY (channel_id, last_number)) WITHOUT ROWID"
        ),
        (
            "CREATE TABLE peer_storage (node_id BLOB PRIMARY KEY, gone_height INTEGER NOT NULL, "
            "blob BLOB NOT NULL)"
        ),
        f"CREATE TABLE forwarded (number INTEGER PRIMARY KEY, {_OF_A_FORWARD})",
        f"CREATE TABLE not_forwarded (slot INTEGER PRIMARY KEY, number INTEGER NOT NULL, {_OF_A_FORWARD})",
        "CREATE INDEX not_forwarded_number ON not_forwarded (number)",
        _DAYS,
        "CREATE TABLE fees (scope BLOB PRIMARY KEY, data BLOB NOT NULL) WITHOUT ROWID",
        "CREATE TABLE own_terms (channel_id BLOB PRIMARY KEY, data BLOB NOT NULL) WITHOUT ROWID",
        (
            "CREATE TABLE asked (key TEXT PRIMARY KEY, begun_s INTEGER NOT NULL, call TEXT NOT NULL, answer BLOB NOT NULL) "
            "WITHOUT ROWID"
        ),
        "ALTER TABLE invoices ADD COLUMN made INTEGER NOT NULL DEFAULT 0",
        "ALTER TABLE invoices ADD COLUMN paid INTEGER NOT NULL DEFAULT 0",
        _date_invoices,
        "CREATE INDEX invoices_made ON invoices (made)",
        "CREATE INDEX invoices_paid ON invoices (paid) WHERE paid > 0",
    ),
    3: (  # release 0.2.0
        "CREATE TABLE public_fundings (short_channel_id INTEGER PRIMARY KEY, txid BLOB NOT NULL)",
        _code_payments,
        (
            "CREATE TABLE seen_onions (expiry_height INTEGER NOT NULL, number INTEGER NOT NULL, tag INTEGER NOT NULL, "
            "carrier INTEGER NOT NULL, PRIMARY KEY (expiry_height, number)) WITHOUT ROWID"
        ),
    ),
    4: (  # 0.3.0.dev1
        (
            "CREATE TABLE learned (kind INTEGER NOT NULL, key BLOB NOT NULL, data BLOB NOT NULL, "
            "PRIMARY KEY (kind, key)) WITHOUT ROWID"
        ),
        "CREATE TABLE labels (txid BLOB PRIMARY KEY, label TEXT NOT NULL) WITHOUT ROWID",
        "CREATE TABLE lsp_orders (alias INTEGER PRIMARY KEY, data BLOB NOT NULL)",
        (
            "CREATE TABLE lsp_purchases (payment_hash BLOB PRIMARY KEY, node_id BLOB NOT NULL, "
            "fee_msat INTEGER NOT NULL, expires_s INTEGER NOT NULL) WITHOUT ROWID"
        ),
        f"CREATE TABLE offers ({_OF_AN_OFFER})",
        "CREATE INDEX offers_made ON offers (made)",
        f"CREATE TABLE refunds ({_OF_AN_OFFER})",
        "CREATE INDEX refunds_made ON refunds (made)",
        (
            "CREATE TABLE members (name TEXT PRIMARY KEY, role TEXT NOT NULL, managed INTEGER NOT NULL, "
            "joined_s INTEGER NOT NULL, host TEXT NOT NULL, source TEXT NOT NULL, ports TEXT NOT NULL, "
            "serial TEXT NOT NULL, issuer TEXT NOT NULL, issued_s INTEGER NOT NULL, expires_s INTEGER NOT NULL, "
            "must_renew INTEGER NOT NULL, removed_s INTEGER NOT NULL, revoked_until_s INTEGER NOT NULL) WITHOUT ROWID"
        ),
        (
            "CREATE TABLE join_tokens (secret_hash BLOB PRIMARY KEY, role TEXT NOT NULL, created_s INTEGER NOT NULL, "
            "expires_s INTEGER NOT NULL, used_s INTEGER NOT NULL, used_by TEXT NOT NULL, used_from TEXT NOT NULL, "
            "key_hash BLOB NOT NULL) WITHOUT ROWID"
        ),
        "CREATE TABLE revocations (serial TEXT PRIMARY KEY, revoked_s INTEGER NOT NULL) WITHOUT ROWID",
        "ALTER TABLE forwarded ADD COLUMN ended_us INTEGER NOT NULL DEFAULT 0",
        "ALTER TABLE not_forwarded ADD COLUMN ended_us INTEGER NOT NULL DEFAULT 0",
        *(
            f"ALTER TABLE {table} ADD COLUMN {column} INTEGER NOT NULL DEFAULT -1"
            for table in ("forwarded", "not_forwarded")
            for column in ("in_htlc_id", "out_htlc_id")
        ),
        "ALTER TABLE payments ADD COLUMN made INTEGER NOT NULL DEFAULT 0",
        "UPDATE payments SET made = turn",  # which lnd-api has shown as their index
        "CREATE INDEX payments_made ON payments (made)",
        "ALTER TABLE invoices ADD COLUMN secret_tag INTEGER NOT NULL DEFAULT 0",
        _tag_invoices,
        "CREATE INDEX invoices_secret ON invoices (secret_tag) WHERE secret_tag > 0",
        (
            "CREATE TABLE wallet_transactions (txid BLOB PRIMARY KEY, tx BLOB NOT NULL, time_s INTEGER NOT NULL, "
            "height INTEGER NOT NULL, block_hash BLOB NOT NULL, is_sent INTEGER NOT NULL)"
        ),
    ),
    5: (  # release 0.3.0
        "ALTER TABLE invoices ADD COLUMN expired_s INTEGER NOT NULL DEFAULT 0",
        "ALTER TABLE payments ADD COLUMN settled INTEGER NOT NULL DEFAULT 0",
        _mark_settled_payments,
        "CREATE INDEX invoices_expired ON invoices (made) WHERE expired_s > 0",
        "CREATE INDEX invoices_expired_s ON invoices (expired_s) WHERE expired_s > 0",
        "CREATE INDEX invoices_cancelled ON invoices (made) WHERE open_until_s = 0 AND paid = 0 AND expired_s = 0",
        "CREATE INDEX payments_settled ON payments (made) WHERE settled = 1",
        "CREATE INDEX forwarded_in ON forwarded (in_channel, number)",
        "CREATE INDEX forwarded_out ON forwarded (out_channel, number)",
        "CREATE TABLE closed_channels (channel_id BLOB PRIMARY KEY, node_id BLOB NOT NULL) WITHOUT ROWID",
        "CREATE INDEX closed_channels_peer ON closed_channels (node_id, channel_id)",
        _index_closed_channels,
        "ALTER TABLE members ADD COLUMN token_id TEXT NOT NULL DEFAULT ''",
        "ALTER TABLE members ADD COLUMN joining_key TEXT NOT NULL DEFAULT ''",
        "ALTER TABLE members ADD COLUMN remove_after_s INTEGER NOT NULL DEFAULT 0",
        "ALTER TABLE members ADD COLUMN departed INTEGER NOT NULL DEFAULT 0",
        "ALTER TABLE join_tokens ADD COLUMN max_members INTEGER NOT NULL DEFAULT 0",
        "ALTER TABLE join_tokens ADD COLUMN subnet TEXT NOT NULL DEFAULT ''",
        "ALTER TABLE join_tokens ADD COLUMN remove_after_s INTEGER NOT NULL DEFAULT 0",
    ),
    6: (  # 0.4.0.dev1
        "CREATE TABLE towers (key BLOB PRIMARY KEY, data BLOB NOT NULL) WITHOUT ROWID",
        "CREATE TABLE tower_sessions (key_index INTEGER PRIMARY KEY, data BLOB NOT NULL)",
        "CREATE TABLE tower_channels (key_index INTEGER PRIMARY KEY, script BLOB NOT NULL)",
        (
            "CREATE TABLE tower_queue (number INTEGER PRIMARY KEY, key_index INTEGER NOT NULL, "
            "feerate_per_kw INTEGER NOT NULL, hint BLOB NOT NULL, sealed BLOB NOT NULL)"
        ),
    ),
    7: (  # release 0.4.0
    ),
    8: (  # 0.5.0.dev1
        "ALTER TABLE not_forwarded ADD COLUMN lacks_liquidity INTEGER NOT NULL DEFAULT 0",
        (
            "CREATE TABLE forward_segments (last_number INTEGER PRIMARY KEY, after_number INTEGER NOT NULL, "
            "first_us INTEGER NOT NULL, last_us INTEGER NOT NULL)"
        ),
        (
            "CREATE TABLE segment_sums (last_number INTEGER NOT NULL, short_channel_id INTEGER NOT NULL, "
            "forwards_in INTEGER NOT NULL, in_msat INTEGER NOT NULL, assisted_msat INTEGER NOT NULL, "
            "forwards_out INTEGER NOT NULL, out_msat INTEGER NOT NULL, earned_msat INTEGER NOT NULL, "
            "liquidity_failures INTEGER NOT NULL, liquidity_failed_msat INTEGER NOT NULL, "
            "PRIMARY KEY (last_number, short_channel_id)) WITHOUT ROWID"
        ),
        (
            "CREATE TABLE rebalances (payment_hash BLOB NOT NULL, part INTEGER NOT NULL, ended_us INTEGER NOT NULL, "
            "channel BLOB NOT NULL, amount_msat INTEGER NOT NULL, fee_msat INTEGER NOT NULL, "
            "PRIMARY KEY (payment_hash, part))"
        ),
        _list_rebalances,
        "CREATE INDEX rebalances_ended ON rebalances (ended_us)",
        (
            "CREATE TABLE short_channel_ids (short_channel_id INTEGER PRIMARY KEY, channel_id BLOB NOT NULL, "
            "node_id BLOB NOT NULL)"
        ),
        "CREATE TABLE peer_uptime (node_id BLOB PRIMARY KEY, data BLOB NOT NULL)",
        "CREATE TABLE channel_uptime (key_index INTEGER PRIMARY KEY, closed INTEGER NOT NULL, data BLOB NOT NULL)",
        (
            "CREATE TABLE balance_samples (key_index INTEGER NOT NULL, hour INTEGER NOT NULL, "
            "observed_ms INTEGER NOT NULL, balance_sat INTEGER NOT NULL, sat_minutes INTEGER NOT NULL, "
            "PRIMARY KEY (key_index, hour)) WITHOUT ROWID"
        ),
    ),
    9: (  # release 0.5.0
    ),
}


def check_version(version: int, place: str) -> None:
    """Raises Refused for the database of a newer release."""
    if version > SCHEMA_VERSION:
        raise Refused(
            f"{place}: has schema {version}, this release knows {SCHEMA_VERSION}; start the newer release"
        )


def upgrade(version: int, run: RunSql) -> None:
    """From this schema to today's, all within the caller's transaction."""
    for older in range(version, SCHEMA_VERSION):
        for step in MIGRATIONS[older]:
            if isinstance(step, str):
                run(step)
            else:
                step(run)
