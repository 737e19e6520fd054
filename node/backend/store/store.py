"""The backend's database interface and schema.

All of a turn's rows go in with one transaction (`commit`), which the journal runs off the loop. Reading happens at
the start, before anything else runs. Every transaction can be repeated as a whole (`tables`).
"""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from node.backend.store.replication import Replication
from node.backend.store.tables import META_OF_KEY, META_WITH_PREFIX, Parameters, RowReader, only
from node.errors import ErrorCode, Refused

SCHEMA_VERSION = 10
COPY = "copy"  # this database was made by `backup`

# Types by SQLite's names; `postgres_store` has its own for them.
SCHEMA = """
CREATE TABLE meta (key TEXT PRIMARY KEY, value BLOB NOT NULL) WITHOUT ROWID;
CREATE TABLE channels (
    channel_id BLOB PRIMARY KEY, key_index INTEGER NOT NULL UNIQUE, data BLOB NOT NULL, closed INTEGER NOT NULL DEFAULT 0
);
CREATE TABLE closed_channels (channel_id BLOB PRIMARY KEY, node_id BLOB NOT NULL) WITHOUT ROWID;
CREATE INDEX closed_channels_peer ON closed_channels (node_id, channel_id);
CREATE TABLE revoked (
    channel_id BLOB NOT NULL, commitment_number INTEGER NOT NULL, data BLOB NOT NULL,
    PRIMARY KEY (channel_id, commitment_number)
) WITHOUT ROWID;
CREATE TABLE gone_htlcs (
    channel_id BLOB NOT NULL, last_number INTEGER NOT NULL, first_number INTEGER NOT NULL, data BLOB NOT NULL,
    PRIMARY KEY (channel_id, last_number)
) WITHOUT ROWID;
CREATE TABLE forwards (
    out_channel BLOB NOT NULL, out_id INTEGER NOT NULL, in_channel BLOB NOT NULL, in_id INTEGER NOT NULL, data BLOB NOT NULL,
    PRIMARY KEY (out_channel, out_id)
) WITHOUT ROWID;
CREATE UNIQUE INDEX forwards_in ON forwards (in_channel, in_id);
CREATE TABLE forwarded (
    number INTEGER PRIMARY KEY, in_channel INTEGER NOT NULL, out_channel INTEGER NOT NULL,
    in_msat INTEGER NOT NULL, out_msat INTEGER NOT NULL, took_ms INTEGER NOT NULL, failure TEXT NOT NULL,
    ended_us INTEGER NOT NULL DEFAULT 0,
    in_htlc_id INTEGER NOT NULL DEFAULT -1, out_htlc_id INTEGER NOT NULL DEFAULT -1
);
CREATE INDEX forwarded_in ON forwarded (in_channel, number);
CREATE INDEX forwarded_out ON forwarded (out_channel, number);
CREATE TABLE not_forwarded (
    slot INTEGER PRIMARY KEY, number INTEGER NOT NULL, in_channel INTEGER NOT NULL, out_channel INTEGER NOT NULL,
    in_msat INTEGER NOT NULL, out_msat INTEGER NOT NULL, took_ms INTEGER NOT NULL, failure TEXT NOT NULL,
    ended_us INTEGER NOT NULL DEFAULT 0,
    in_htlc_id INTEGER NOT NULL DEFAULT -1, out_htlc_id INTEGER NOT NULL DEFAULT -1,
    lacks_liquidity INTEGER NOT NULL DEFAULT 0
);
CREATE INDEX not_forwarded_number ON not_forwarded (number);
CREATE TABLE forward_segments (
    last_number INTEGER PRIMARY KEY, after_number INTEGER NOT NULL, first_us INTEGER NOT NULL, last_us INTEGER NOT NULL
);
CREATE TABLE segment_sums (
    last_number INTEGER NOT NULL, short_channel_id INTEGER NOT NULL,
    forwards_in INTEGER NOT NULL, in_msat INTEGER NOT NULL, assisted_msat INTEGER NOT NULL,
    forwards_out INTEGER NOT NULL, out_msat INTEGER NOT NULL, earned_msat INTEGER NOT NULL,
    liquidity_failures INTEGER NOT NULL, liquidity_failed_msat INTEGER NOT NULL,
    PRIMARY KEY (last_number, short_channel_id)
) WITHOUT ROWID;
CREATE TABLE rebalances (
    payment_hash BLOB NOT NULL, part INTEGER NOT NULL, ended_us INTEGER NOT NULL, channel BLOB NOT NULL,
    amount_msat INTEGER NOT NULL, fee_msat INTEGER NOT NULL, PRIMARY KEY (payment_hash, part)
);
CREATE INDEX rebalances_ended ON rebalances (ended_us);
CREATE TABLE short_channel_ids (short_channel_id INTEGER PRIMARY KEY, channel_id BLOB NOT NULL, node_id BLOB NOT NULL);
CREATE TABLE peer_uptime (node_id BLOB PRIMARY KEY, data BLOB NOT NULL);
CREATE TABLE channel_uptime (key_index INTEGER PRIMARY KEY, closed INTEGER NOT NULL, data BLOB NOT NULL);
CREATE TABLE balance_samples (
    key_index INTEGER NOT NULL, hour INTEGER NOT NULL, observed_ms INTEGER NOT NULL, balance_sat INTEGER NOT NULL,
    sat_minutes INTEGER NOT NULL, PRIMARY KEY (key_index, hour)
) WITHOUT ROWID;
CREATE TABLE days (
    day INTEGER PRIMARY KEY, forwarded INTEGER NOT NULL, not_forwarded INTEGER NOT NULL,
    forwarded_msat INTEGER NOT NULL, forward_fees_msat INTEGER NOT NULL,
    sent INTEGER NOT NULL, not_sent INTEGER NOT NULL, sent_msat INTEGER NOT NULL, sent_fees_msat INTEGER NOT NULL,
    received INTEGER NOT NULL, received_msat INTEGER NOT NULL, lost_sat INTEGER NOT NULL,
    rebalanced INTEGER NOT NULL, rebalanced_msat INTEGER NOT NULL, rebalance_fees_msat INTEGER NOT NULL
);
CREATE TABLE asked (key TEXT PRIMARY KEY, begun_s INTEGER NOT NULL, call TEXT NOT NULL, answer BLOB NOT NULL) WITHOUT ROWID;
CREATE TABLE invoices (
    payment_hash BLOB PRIMARY KEY, open_until_s INTEGER NOT NULL, data BLOB NOT NULL,
    made INTEGER NOT NULL DEFAULT 0, paid INTEGER NOT NULL DEFAULT 0, secret_tag INTEGER NOT NULL DEFAULT 0,
    expired_s INTEGER NOT NULL DEFAULT 0
) WITHOUT ROWID;
CREATE INDEX invoices_open ON invoices (open_until_s) WHERE open_until_s > 0;
CREATE INDEX invoices_made ON invoices (made);
CREATE INDEX invoices_paid ON invoices (paid) WHERE paid > 0;
CREATE INDEX invoices_secret ON invoices (secret_tag) WHERE secret_tag > 0;
CREATE INDEX invoices_expired ON invoices (made) WHERE expired_s > 0;
CREATE INDEX invoices_expired_s ON invoices (expired_s) WHERE expired_s > 0;
CREATE INDEX invoices_cancelled ON invoices (made) WHERE open_until_s = 0 AND paid = 0 AND expired_s = 0;
CREATE TABLE payments (
    payment_hash BLOB PRIMARY KEY, running INTEGER NOT NULL, data BLOB NOT NULL, turn INTEGER NOT NULL DEFAULT 0,
    made INTEGER NOT NULL DEFAULT 0, settled INTEGER NOT NULL DEFAULT 0
);
CREATE INDEX payments_running ON payments (running) WHERE running = 1;
CREATE INDEX payments_turn ON payments (turn);
CREATE INDEX payments_made ON payments (made);
CREATE INDEX payments_settled ON payments (made) WHERE settled = 1;
CREATE TABLE payment_parts (
    out_channel BLOB NOT NULL, out_id INTEGER NOT NULL, payment_hash BLOB NOT NULL, part_id INTEGER NOT NULL,
    PRIMARY KEY (out_channel, out_id)
) WITHOUT ROWID;
CREATE TABLE publishes (txid BLOB PRIMARY KEY, tx BLOB NOT NULL, why TEXT NOT NULL) WITHOUT ROWID;
CREATE TABLE peers (node_id BLOB PRIMARY KEY, address TEXT NOT NULL) WITHOUT ROWID;
CREATE TABLE gossip (kind INTEGER NOT NULL, key BLOB NOT NULL, number INTEGER NOT NULL, raw BLOB NOT NULL, PRIMARY KEY (kind, key));
CREATE TABLE sessions (
    node_id BLOB PRIMARY KEY, frontend_id TEXT NOT NULL, number INTEGER NOT NULL, received INTEGER NOT NULL, sent INTEGER NOT NULL
) WITHOUT ROWID;
CREATE TABLE peer_terms (channel_id BLOB PRIMARY KEY, data BLOB NOT NULL) WITHOUT ROWID;
CREATE TABLE public_fundings (short_channel_id INTEGER PRIMARY KEY, txid BLOB NOT NULL);
CREATE TABLE learned (kind INTEGER NOT NULL, key BLOB NOT NULL, data BLOB NOT NULL, PRIMARY KEY (kind, key)) WITHOUT ROWID;
CREATE TABLE offers (id BLOB PRIMARY KEY, made INTEGER NOT NULL, kept_until_s INTEGER NOT NULL, data BLOB NOT NULL);
CREATE INDEX offers_made ON offers (made);
CREATE TABLE refunds (id BLOB PRIMARY KEY, made INTEGER NOT NULL, kept_until_s INTEGER NOT NULL, data BLOB NOT NULL);
CREATE INDEX refunds_made ON refunds (made);
CREATE TABLE labels (txid BLOB PRIMARY KEY, label TEXT NOT NULL) WITHOUT ROWID;
CREATE TABLE lsp_orders (alias INTEGER PRIMARY KEY, data BLOB NOT NULL);
CREATE TABLE lsp_purchases (payment_hash BLOB PRIMARY KEY, node_id BLOB NOT NULL, fee_msat INTEGER NOT NULL,
    expires_s INTEGER NOT NULL) WITHOUT ROWID;
CREATE TABLE wallet_transactions (
    txid BLOB PRIMARY KEY, tx BLOB NOT NULL, time_s INTEGER NOT NULL, height INTEGER NOT NULL,
    block_hash BLOB NOT NULL, is_sent INTEGER NOT NULL
);
CREATE TABLE fees (scope BLOB PRIMARY KEY, data BLOB NOT NULL) WITHOUT ROWID;
CREATE TABLE own_terms (channel_id BLOB PRIMARY KEY, data BLOB NOT NULL) WITHOUT ROWID;
CREATE TABLE seen_onions (
    expiry_height INTEGER NOT NULL, number INTEGER NOT NULL, tag INTEGER NOT NULL, carrier INTEGER NOT NULL,
    PRIMARY KEY (expiry_height, number)
) WITHOUT ROWID;
CREATE TABLE members (
    name TEXT PRIMARY KEY, role TEXT NOT NULL, managed INTEGER NOT NULL, joined_s INTEGER NOT NULL,
    host TEXT NOT NULL, source TEXT NOT NULL, ports TEXT NOT NULL, serial TEXT NOT NULL, issuer TEXT NOT NULL,
    issued_s INTEGER NOT NULL, expires_s INTEGER NOT NULL, must_renew INTEGER NOT NULL, removed_s INTEGER NOT NULL,
    revoked_until_s INTEGER NOT NULL, token_id TEXT NOT NULL DEFAULT '', joining_key TEXT NOT NULL DEFAULT '',
    remove_after_s INTEGER NOT NULL DEFAULT 0, departed INTEGER NOT NULL DEFAULT 0
) WITHOUT ROWID;
CREATE TABLE join_tokens (
    secret_hash BLOB PRIMARY KEY, role TEXT NOT NULL, created_s INTEGER NOT NULL, expires_s INTEGER NOT NULL,
    used_s INTEGER NOT NULL, used_by TEXT NOT NULL, used_from TEXT NOT NULL, key_hash BLOB NOT NULL,
    max_members INTEGER NOT NULL DEFAULT 0, subnet TEXT NOT NULL DEFAULT '', remove_after_s INTEGER NOT NULL DEFAULT 0
) WITHOUT ROWID;
CREATE TABLE revocations (serial TEXT PRIMARY KEY, revoked_s INTEGER NOT NULL) WITHOUT ROWID;
CREATE TABLE towers (key BLOB PRIMARY KEY, data BLOB NOT NULL) WITHOUT ROWID;
CREATE TABLE tower_sessions (key_index INTEGER PRIMARY KEY, data BLOB NOT NULL);
CREATE TABLE tower_channels (key_index INTEGER PRIMARY KEY, script BLOB NOT NULL);
CREATE TABLE tower_queue (
    number INTEGER PRIMARY KEY, key_index INTEGER NOT NULL, feerate_per_kw INTEGER NOT NULL, hint BLOB NOT NULL,
    sealed BLOB NOT NULL
);
CREATE TABLE peer_storage (node_id BLOB PRIMARY KEY, gone_height INTEGER NOT NULL, blob BLOB NOT NULL)
"""

Statements = Sequence[tuple[str, list[Parameters]]]


class CommitPosition(NamedTuple):
    """How far a database has come: its epoch, and its total number of transactions."""

    epoch: int
    commits: int


class StoreUnavailable(Refused):
    """The database is unreachable, or our lease must be renewed first. The call may be retried."""

    error_code = ErrorCode.DATABASE_UNAVAILABLE


class Store(ABC):
    """An open database that only we may write during `epoch`."""

    epoch: int
    found: CommitPosition  # what it held when it was opened
    commits = 0  # in this epoch
    has_reports = False  # whether standbys write their settings reports into it

    @abstractmethod
    def commit(self, statements: Statements) -> None:
        """Run all statements in one transaction; returns once they are durable.

        Raises StoreUnavailable if the same transaction may be retried, and FatalError if not.
        """

    @abstractmethod
    def rows(self, sql: str, parameters: Parameters = ()) -> list[tuple[object, ...]]:
        """Read; only while nothing is being committed (at the start), or from the committing thread."""

    @property
    def reader(self) -> RowReader:
        """For `Journal.read`: a connection of its own, which one other thread may use during commits."""
        return self

    @abstractmethod
    def backup(self, target: Path) -> None:
        """Write a copy that is consistent in itself, while commits go on. From a thread of its own; raises Refused."""

    @abstractmethod
    def leads(self) -> bool:
        """Whether we lead now, and so may send. Raises FatalError once another backend has taken over."""

    @property
    def is_lease_in_doubt(self) -> bool:
        """Whether only a transaction can show that we still lead."""
        return False

    def replication(self) -> Replication | None:
        """None where the engine has none. It uses `reader`, and raises as `rows`."""
        return None

    def note_progress(self) -> None:  # noqa: B027 - nothing to do without a lease
        """After the first call, the lease is renewed only while the calls go on."""

    @property
    def lease_left_s(self) -> float | None:
        """How long we lead without another renewal; None where no other backend can lead."""
        return None

    @property
    def failure(self) -> str:
        """Why the lease is overdue for renewal; empty if it is not. It shows an outage while nothing is committed."""
        return ""

    @abstractmethod
    def close(self) -> None:
        """Close the database. Another backend may start at once."""

    @property
    def position(self) -> CommitPosition:
        """What is durable so far."""
        return CommitPosition(self.epoch, self.found.commits + self.commits)

    def meta(self, key: str) -> bytes | None:
        row = only(META_OF_KEY.read(self, key))
        return None if row is None else row.value

    def check_text(self, field: str, text: str) -> None:  # noqa: B027 - SQLite stores any
        """Raise Invalid for text that a column cannot hold. In a commit it would end the backend."""

    def meta_values(self, prefix: str) -> list[bytes]:
        """The values of the keys with this prefix."""
        return [row.value for row in META_WITH_PREFIX.read(self, f"{prefix}%")]
