"""The database's tables as typed rows, and the SQL statements for them.

The statements work on both SQLite and PostgreSQL. They set values and never increment them, so a transaction
is safe to run twice.
"""

from collections.abc import Iterable, Sequence
from typing import Any, Generic, NamedTuple, Protocol, TypeVar

import msgspec

from node.wire.ids import ChannelId, NodeId

Parameters = tuple[object, ...]
LAST = (1 << 63) - 1  # beyond every number


class MetaRow(NamedTuple):
    key: str
    value: bytes


class ChannelRow(NamedTuple):
    channel_id: ChannelId
    key_index: int
    data: bytes  # model.encode
    closed: int = 0  # 1: fully closed


class ClosedChannelRow(NamedTuple):
    """Finds a peer's rows among the closed `channels`. A column there would be written with each commitment."""

    channel_id: ChannelId
    node_id: NodeId


class LegacyRevokedRow(NamedTuple):
    """Written by release 0.1.0 alone."""

    channel_id: ChannelId
    commitment_number: int
    data: bytes


class RevocationLogRow(NamedTuple):
    """The HTLCs that left the peer's commitment after `last_number`, none older than `first_number`."""

    channel_id: ChannelId
    last_number: int
    first_number: int
    data: bytes


class CircuitRow(NamedTuple):
    out_channel: ChannelId
    out_id: int
    in_channel: ChannelId
    in_id: int
    data: bytes  # forward.ForwardCircuit


class EndedForwardRow(NamedTuple):
    """A forward that is over. Channels are named by their short_channel_id, which outlives them."""

    number: int  # when it ended: books.numbers
    in_channel: int
    out_channel: int  # 0 where the payer named none of ours
    in_msat: int
    out_msat: int
    took_ms: int
    failure: str = ""  # BOLT 4's name of it, where it was not settled
    ended_us: int = 0  # by the clock, which `number` may be ahead of; 0 in rows of older releases
    in_htlc_id: int = -1  # -1: there was none, or a release before 0.3.0 wrote the row
    out_htlc_id: int = -1


class FailedForwardRow(NamedTuple):
    """A failed forward. The table is a ring buffer, since any peer can cause many."""

    slot: int
    number: int
    in_channel: int
    out_channel: int
    in_msat: int
    out_msat: int
    took_ms: int
    failure: str
    ended_us: int = 0
    in_htlc_id: int = -1  # -1: there was none, or a release before 0.3.0 wrote the row
    out_htlc_id: int = -1
    lacks_liquidity: int = 0  # 1: our balance in `out_channel` was too low; 0 in rows before 0.5.0


class SegmentRow(NamedTuple):
    """The forwards with numbers above `after_number`, up to `last_number`, and when the first and last ended."""

    last_number: int
    after_number: int
    first_us: int
    last_us: int


class SegmentSumsRow(NamedTuple):
    """One channel's part in a segment. A fee is `earned` by the outgoing channel, and `assisted` by the incoming."""

    last_number: int
    short_channel_id: int
    forwards_in: int
    in_msat: int
    assisted_msat: int
    forwards_out: int
    out_msat: int
    earned_msat: int
    liquidity_failures: int
    liquidity_failed_msat: int


class RebalanceRow(NamedTuple):
    """A part of a settled payment to ourselves."""

    payment_hash: bytes
    part: int
    ended_us: int
    channel: bytes  # that it filled: a channel_id, a short_channel_id, or empty if unknown
    amount_msat: int
    fee_msat: int


class ShortChannelIdRow(NamedTuple):
    """An id that a channel of ours has had."""

    short_channel_id: int
    channel_id: ChannelId
    node_id: NodeId


class PeerUptimeRow(NamedTuple):
    node_id: NodeId
    data: bytes  # outages.PeerHistory


class ChannelUptimeRow(NamedTuple):
    key_index: int
    closed: int
    data: bytes  # uptime.ChannelSpan


class BalanceSampleRow(NamedTuple):
    """The last change of our balance in a channel within an hour of the observation clock."""

    key_index: int
    hour: int
    observed_ms: int
    balance_sat: int  # from then on
    sat_minutes: int  # the sum of the balance over the time until then


class DailyTotalsRow(NamedTuple):
    """The totals of one day, counted since 1970 in UTC."""

    day: int
    forwarded: int = 0
    not_forwarded: int = 0
    forwarded_msat: int = 0
    forward_fees_msat: int = 0
    sent: int = 0
    not_sent: int = 0
    sent_msat: int = 0
    sent_fees_msat: int = 0
    received: int = 0
    received_msat: int = 0
    lost_sat: int = 0  # of forwards: taken downstream after it was given up upstream
    rebalanced: int = 0  # payments to ourselves
    rebalanced_msat: int = 0
    rebalance_fees_msat: int = 0


class IdempotencyKeyRow(NamedTuple):
    """An idempotency key, with the call that used it and its answer."""

    key: str  # chosen by the caller
    begun_s: int
    call: str  # its name, and a digest of what it was to do
    answer: bytes  # JSON; empty while it is not known


class InvoiceRow(NamedTuple):
    payment_hash: bytes
    open_until_s: int
    data: bytes  # receiving.InvoiceRecord
    made: int  # when it was made: books.numbers
    paid: int  # when it was paid; 0 until then
    secret_tag: int = 0  # 0 for a keysend
    expired_s: int = 0  # its expiry, once that has passed without a payment


def secret_tag(payment_secret: bytes) -> int:
    """The index key of a payment secret: never 0, and much shorter than the secret."""
    return int.from_bytes(payment_secret[:7], "big") + 1


class OfferRow(NamedTuple):
    """A BOLT 12 offer or refund of ours."""

    id: bytes
    made: int  # books.numbers
    kept_until_s: int  # in memory
    data: bytes  # issuing.OwnOffer or refunding.OwnRefund


class PaymentRow(NamedTuple):
    payment_hash: bytes
    running: int
    data: bytes  # send.OutgoingPayment
    turn: int  # when it was written last: books.numbers
    made: int = 0  # when it began; 0 once it is deleted
    settled: int = 0


class PaymentPartRow(NamedTuple):
    out_channel: ChannelId
    out_id: int
    payment_hash: bytes
    part_id: int


class BroadcastRow(NamedTuple):
    txid: bytes
    tx: bytes
    why: str


class WalletTransactionRow(NamedTuple):
    """A transaction of the built-in wallet. Its UTXOs are derived from these rows."""

    txid: bytes
    tx: bytes
    time_s: int
    height: int  # 0: in no block
    block_hash: bytes
    is_sent: int  # 1: rebroadcast until it confirms, and its inputs are reserved


class LabelRow(NamedTuple):
    txid: bytes
    label: str


class LspOrderRow(NamedTuple):
    alias: int
    data: bytes  # lsps.order.ChannelOrder


class LspPurchaseRow(NamedTuple):
    """An invoice of ours of which an LSP may withhold a fee."""

    payment_hash: bytes
    node_id: NodeId
    fee_msat: int
    expires_s: int


class MissionControlRow(NamedTuple):
    """What our payments showed of a channel, a node or a pair of nodes."""

    kind: int  # payments.learned
    key: bytes
    data: bytes


class PeerRow(NamedTuple):
    node_id: NodeId
    address: str


class GossipRow(NamedTuple):
    kind: int
    key: bytes
    number: int
    raw: bytes


class PublicFundingRow(NamedTuple):
    """The funding transaction of a channel in the graph."""

    short_channel_id: int
    txid: bytes


class SessionRow(NamedTuple):
    node_id: NodeId
    frontend_id: str
    number: int
    received: int
    sent: int


class PeerPolicyRow(NamedTuple):
    channel_id: ChannelId
    data: bytes  # announcer.PeerRoutingPolicy


class PolicyOverrideRow(NamedTuple):
    """An operator's routing policy override."""

    scope: bytes  # a channel's id, a peer's, or empty: for all others
    data: bytes  # routing_policy.PolicyOverride


class PolicyHistoryRow(NamedTuple):
    """A channel's current and recent routing policies."""

    channel_id: ChannelId
    data: bytes  # routing_policy.PolicyHistory


class PeerStorageRow(NamedTuple):
    node_id: NodeId
    gone_height: int
    blob: bytes


class SeenOnionRow(NamedTuple):
    """An onion that was opened: see `replay_log`. By this key rows are appended, and expire as one range."""

    expiry_height: int
    number: int
    tag: int
    carrier: int


class MemberRow(NamedTuple):
    """A backend, frontend, balancer or Tor host, and the certificate that it uses."""

    name: str
    role: str
    managed: int  # 1: it joined with a token; 0: its certificate is of an offline CA
    joined_s: int
    host: str = ""
    source: str = ""  # the IP address that it calls from
    ports: str = "{}"  # join_protocol.Ports
    serial: str = ""  # hex
    issuer: str = ""
    issued_s: int = 0
    expires_s: int = 0
    must_renew: int = 0
    removed_s: int = 0
    revoked_until_s: int = 0  # certificates of an offline CA that were issued until then are refused
    token_id: str = ""  # of the reusable token that it joined with
    joining_key: str = ""  # hash of the key that presented that token, in hex
    remove_after_s: int = 0  # of absence; 0: never
    departed: int = 0  # 1: it was removed for its absence, and may return


class JoinTokenRow(NamedTuple):
    secret_hash: bytes
    role: str
    created_s: int
    expires_s: int
    used_s: int = 0
    used_by: str = ""
    used_from: str = ""
    key_hash: bytes = b""  # of the key that used it
    max_members: int = 0  # at a time; 0 for a single-use token
    subnet: str = ""
    remove_after_s: int = 0


class CertificateRevocationRow(NamedTuple):
    """An entry of an offline CA's revocation list."""

    serial: str  # hex
    revoked_s: int


class TowerRow(NamedTuple):
    key: bytes
    data: bytes  # towers.records.TowerRecord


class TowerSessionRow(NamedTuple):
    key_index: int
    data: bytes  # towers.records.SessionRecord


class TowerChannelRow(NamedTuple):
    """A channel that has states on towers, and the script that the first of them pays."""

    key_index: int
    script: bytes


class TowerQueueRow(NamedTuple):
    """A revoked state that some tower still lacks."""

    number: int
    key_index: int  # of its channel
    feerate_per_kw: int
    hint: bytes
    sealed: bytes


Row = TypeVar("Row", bound=tuple[Any, ...])


class RowReader(Protocol):
    """A database that can be read."""

    def rows(self, sql: str, parameters: Parameters = ()) -> list[tuple[object, ...]]: ...


class RowQuery(Generic[Row]):
    """Whole rows of one table; the parameters are those of its condition."""

    def __init__(self, row: type[Row], sql: str) -> None:
        self._list = list[row]  # type: ignore[valid-type]  # a type at run time, which msgspec reads
        self.sql = sql

    def read(self, store: RowReader, *parameters: object) -> list[Row]:
        """Raises what `Store.rows` raises."""
        # The engines' integers are signed, and the BOLTs' are not. No id reaches LAST, so a larger one finds the same.
        bounded = tuple(min(value, LAST) if isinstance(value, int) else value for value in parameters)
        rows: list[Row] = msgspec.convert(store.rows(self.sql, bounded), self._list)
        return rows


class SqlTable(Generic[Row]):
    """A row's fields are the columns, and the first `keys` of them its key."""

    def __init__(self, name: str, row: type[Row], keys: int = 1) -> None:
        self.name = name
        self.columns: tuple[str, ...] = row._fields  # type: ignore[attr-defined]  # of every NamedTuple
        self.keys = keys
        self._row = row
        columns, key = ", ".join(self.columns), self.columns[:keys]
        insert = f"INSERT INTO {name} ({columns}) VALUES ({', '.join('?' * len(self.columns))})"  # noqa: S608 - names of tables and columns, all ours
        changes = ", ".join(f"{column} = excluded.{column}" for column in self.columns[keys:])
        # `put` is an upsert; `add` leaves an existing row alone
        self.put = f"{insert} ON CONFLICT ({', '.join(key)}) DO UPDATE SET {changes}"
        self.add = f"{insert} ON CONFLICT DO NOTHING"
        self.delete_all = f"DELETE FROM {name}"  # noqa: S608 - likewise
        self.delete = f"{self.delete_all} WHERE {' AND '.join(f'{column} = ?' for column in key)}"
        self.all = self.query("")

    def query(self, rest: str) -> RowQuery[Row]:
        return RowQuery(self._row, f"SELECT {', '.join(self.columns)} FROM {self.name} {rest}".strip())  # noqa: S608 - likewise


class PagedQuery(Generic[Row]):
    """Rows by their numbers (books.numbers): the newest first, or on from where a reader stopped."""

    def __init__(self, table: SqlTable[Row], number: str, condition: str = "") -> None:
        """A `condition` needs an index that also has the number. `> 0` lets SQLite use a partial index."""
        where = f"WHERE {condition} AND" if condition else "WHERE"
        self._newest = table.query(f"{where} {number} > 0 AND {number} < ? ORDER BY {number} DESC LIMIT ?")
        self._on = table.query(
            f"{where} {number} > ? AND {number} < ? AND {number} > 0 ORDER BY {number} LIMIT ?"
        )

    def read(self, store: RowReader, page: "PageRange", *parameters: object) -> list[Row]:
        """`parameters` are those of the condition. Raises what `Store.rows` raises."""
        if page.after is None:
            return self._newest.read(store, *parameters, page.before, page.most)
        return self._on.read(store, *parameters, page.after, page.before, page.most)


class PageRange(NamedTuple):
    """At most so many entries with numbers between the two; without `after`, the newest first."""

    after: int | None
    before: int
    most: int


META = SqlTable("meta", MetaRow)
CHANNELS = SqlTable("channels", ChannelRow)
CLOSED = SqlTable("closed_channels", ClosedChannelRow)
REVOKED = SqlTable("revoked", LegacyRevokedRow, keys=2)
REVOCATION_LOG = SqlTable("gone_htlcs", RevocationLogRow, keys=2)
FORWARDS = SqlTable("forwards", CircuitRow, keys=2)
FORWARDED = SqlTable("forwarded", EndedForwardRow)
NOT_FORWARDED = SqlTable("not_forwarded", FailedForwardRow)
FORWARD_SEGMENTS = SqlTable("forward_segments", SegmentRow)
SEGMENT_SUMS = SqlTable("segment_sums", SegmentSumsRow, keys=2)
REBALANCES = SqlTable("rebalances", RebalanceRow, keys=2)
SHORT_CHANNEL_IDS = SqlTable("short_channel_ids", ShortChannelIdRow)
PEER_UPTIME = SqlTable("peer_uptime", PeerUptimeRow)
CHANNEL_UPTIME = SqlTable("channel_uptime", ChannelUptimeRow)
BALANCE_SAMPLES = SqlTable("balance_samples", BalanceSampleRow, keys=2)
DAYS = SqlTable("days", DailyTotalsRow)
IDEMPOTENCY_KEYS = SqlTable("asked", IdempotencyKeyRow)
INVOICES = SqlTable("invoices", InvoiceRow)
OFFERS = SqlTable("offers", OfferRow)
REFUNDS = SqlTable("refunds", OfferRow)
PAYMENTS = SqlTable("payments", PaymentRow)
PARTS = SqlTable("payment_parts", PaymentPartRow, keys=2)
PUBLISHES = SqlTable("publishes", BroadcastRow)
WALLET_TRANSACTIONS = SqlTable("wallet_transactions", WalletTransactionRow)
LABELS = SqlTable("labels", LabelRow)
LSP_ORDERS = SqlTable("lsp_orders", LspOrderRow)
LSP_PURCHASES = SqlTable("lsp_purchases", LspPurchaseRow)
LEARNED = SqlTable("learned", MissionControlRow, keys=2)
PEERS = SqlTable("peers", PeerRow)
GOSSIP = SqlTable("gossip", GossipRow, keys=2)
PUBLIC_FUNDINGS = SqlTable("public_fundings", PublicFundingRow)
SESSIONS = SqlTable("sessions", SessionRow)
PEER_POLICIES = SqlTable("peer_terms", PeerPolicyRow)
FEES = SqlTable("fees", PolicyOverrideRow)
OWN_POLICIES = SqlTable("own_terms", PolicyHistoryRow)
PEER_STORAGE = SqlTable("peer_storage", PeerStorageRow)
SEEN_ONIONS = SqlTable("seen_onions", SeenOnionRow, keys=2)
MEMBERS = SqlTable("members", MemberRow)
TOKENS = SqlTable("join_tokens", JoinTokenRow)
REVOCATIONS = SqlTable("revocations", CertificateRevocationRow)
TOWERS = SqlTable("towers", TowerRow)
TOWER_SESSIONS = SqlTable("tower_sessions", TowerSessionRow)
TOWER_CHANNELS = SqlTable("tower_channels", TowerChannelRow)
TOWER_QUEUE = SqlTable("tower_queue", TowerQueueRow)

TABLES: dict[str, SqlTable[Any]] = {
    table.name: table
    for table in (
        *(MEMBERS, TOKENS, REVOCATIONS),
        *(LSP_ORDERS, LSP_PURCHASES),
        *(TOWERS, TOWER_SESSIONS, TOWER_CHANNELS, TOWER_QUEUE),
        *(OFFERS, REFUNDS, CLOSED),
        *(FORWARD_SEGMENTS, SEGMENT_SUMS, REBALANCES, SHORT_CHANNEL_IDS),
        *(PEER_UPTIME, CHANNEL_UPTIME, BALANCE_SAMPLES),
        *(
            META,
            CHANNELS,
            REVOKED,
            REVOCATION_LOG,
            FORWARDS,
            FORWARDED,
            NOT_FORWARDED,
            DAYS,
            IDEMPOTENCY_KEYS,
        ),
        *(
            INVOICES,
            PAYMENTS,
            PARTS,
            PUBLISHES,
            WALLET_TRANSACTIONS,
            LABELS,
            LEARNED,
            PEERS,
            GOSSIP,
            PUBLIC_FUNDINGS,
            SESSIONS,
            PEER_POLICIES,
            FEES,
            OWN_POLICIES,
            PEER_STORAGE,
            SEEN_ONIONS,
        ),
    )
}

META_OF_KEY = META.query("WHERE key = ?")
META_WITH_PREFIX = META.query("WHERE key LIKE ? ORDER BY key")
LIVE_CHANNELS = CHANNELS.query("WHERE closed = 0")
CLOSED_CHANNELS = CHANNELS.query("WHERE closed = 1 AND channel_id > ? ORDER BY channel_id LIMIT ?")
CLOSED_WITH_PEER = CHANNELS.query(
    "WHERE channel_id IN (SELECT channel_id FROM closed_channels WHERE node_id = ? AND channel_id > ? "
    "ORDER BY channel_id LIMIT ?) ORDER BY channel_id"
)
LABEL_OF_TXID = LABELS.query("WHERE txid = ?")
LABELS_AFTER = LABELS.query("WHERE txid > ? ORDER BY txid LIMIT ?")
TXIDS_AT_ONCE = 50
META_OF_KEY = META.query("WHERE key = ?")
LABELS_OF_TXIDS = LABELS.query(f"WHERE txid IN ({', '.join('?' * TXIDS_AT_ONCE)})")
CHANNEL_OF_ID = CHANNELS.query("WHERE channel_id = ?")
REVOKED_OF_NUMBER = REVOKED.query("WHERE channel_id = ? AND commitment_number = ?")
FIRST_REVOKED = REVOKED.query("WHERE channel_id = ? ORDER BY commitment_number LIMIT 1")
REVOCATION_LOG_OF_NUMBER = REVOCATION_LOG.query(
    "WHERE channel_id = ? AND last_number >= ? AND first_number <= ?"
)
REVOCATION_LOG_PAGE = REVOCATION_LOG.query(
    "WHERE channel_id = ? AND last_number > ? AND last_number < ? ORDER BY last_number LIMIT ?"
)
FORWARDED_FROM_AFTER = FORWARDED.query("WHERE in_channel = ? AND number > ? ORDER BY number LIMIT ?")
IDEMPOTENCY_ROW_OF_KEY = IDEMPOTENCY_KEYS.query("WHERE key = ?")
INVOICE_OF_HASH = INVOICES.query("WHERE payment_hash = ?")
OPEN_INVOICES = INVOICES.query(
    "WHERE open_until_s > ? AND open_until_s > 0"
)  # so that its partial index fits
EXPIRING_FIRST = INVOICES.query("WHERE open_until_s > 0 ORDER BY open_until_s LIMIT ?")
EXPIRED_FIRST = INVOICES.query("WHERE expired_s > 0 ORDER BY expired_s LIMIT ?")
PAYMENT_OF_HASH = PAYMENTS.query("WHERE payment_hash = ?")
RUNNING_PAYMENTS = PAYMENTS.query("WHERE running = 1")
PAYMENTS_IN_TURN = PagedQuery(PAYMENTS, "turn")
PAYMENTS_AS_MADE = PagedQuery(PAYMENTS, "made")
SETTLED_PAYMENTS = PagedQuery(PAYMENTS, "made", "settled = 1")
INVOICES_OF_TAG = INVOICES.query("WHERE secret_tag = ? AND secret_tag > 0")
INVOICES_AS_MADE = PagedQuery(INVOICES, "made")
INVOICES_AS_PAID = PagedQuery(INVOICES, "paid")
EXPIRED_INVOICES = PagedQuery(INVOICES, "made", "expired_s > 0")
CANCELLED_INVOICES = PagedQuery(INVOICES, "made", "open_until_s = 0 AND paid = 0 AND expired_s = 0")
FORWARDED_FROM = PagedQuery(FORWARDED, "number", "in_channel = ?")
FORWARDED_TO = PagedQuery(FORWARDED, "number", "out_channel = ?")
FORWARDED_IN_ORDER = PagedQuery(FORWARDED, "number")
NOT_FORWARDED_IN_ORDER = PagedQuery(NOT_FORWARDED, "number")
GOSSIP_IN_ORDER = GOSSIP.query("ORDER BY kind, key")
GOSSIP_OF_KIND = GOSSIP.query("WHERE kind = ? ORDER BY key")
SEEN_ONIONS_IN_ORDER = SEEN_ONIONS.query("ORDER BY expiry_height, number")
TOWER_QUEUE_AFTER = TOWER_QUEUE.query("WHERE number > ? ORDER BY number LIMIT ?")
TOWER_QUEUE_NEWEST = TOWER_QUEUE.query("ORDER BY number DESC LIMIT 1")

DELETE_TOWER_QUEUE = "DELETE FROM tower_queue WHERE number <= ?"
DELETE_GOSSIP_OF_CHANNEL = "DELETE FROM gossip WHERE kind < 2 AND key BETWEEN ? AND ?"
DELETE_OLD_IDEMPOTENCY_KEYS = "DELETE FROM asked WHERE begun_s < ?"
DELETE_EXPIRED_ONIONS = "DELETE FROM seen_onions WHERE expiry_height < ?"
DELETE_OLDEST_ONIONS = "DELETE FROM seen_onions WHERE expiry_height = ? AND number <= ?"
# A peer chooses channel ids, so what a claim needs is deleted by our key index alone.
_ID_OF_KEY_INDEX = "SELECT channel_id FROM channels WHERE key_index = ?"
DELETE_REVOCATION_LOG = (
    f"DELETE FROM gone_htlcs WHERE channel_id = ({_ID_OF_KEY_INDEX} AND closed = 1) AND last_number < ?",  # noqa: S608 - a constant
    f"DELETE FROM revoked WHERE channel_id = ({_ID_OF_KEY_INDEX} AND closed = 1) AND commitment_number < ?",  # noqa: S608 - likewise
)
DELETE_UNFUNDED_CHANNEL = (
    f"DELETE FROM gone_htlcs WHERE channel_id = ({_ID_OF_KEY_INDEX})",  # noqa: S608 - likewise
    "DELETE FROM channels WHERE key_index = ?",
)


class CountRow(NamedTuple):
    entries: int


PAYMENT_COUNT = RowQuery(CountRow, "SELECT COUNT(*) FROM payments WHERE made > ? AND made <= ?")
FORWARDED_SKIPPED = FORWARDED.query("WHERE number > ? AND number < ? ORDER BY number LIMIT 1 OFFSET ?")
FORWARDED_SKIPPED_BACK = FORWARDED.query(
    "WHERE number > ? AND number < ? ORDER BY number DESC LIMIT 1 OFFSET ?"
)


def forwarded_between(out_channels: int) -> PagedQuery[EndedForwardRow]:
    """From one channel, above a number, to any of so many channels."""
    return PagedQuery(
        FORWARDED,
        "number",
        f"in_channel = ? AND number > ? AND out_channel + 0 IN ({', '.join('?' * out_channels)})",
    )


class RevocationLogExtentRow(NamedTuple):
    """The last commitment numbers that a closed channel still has in the revocation log."""

    key_index: int
    last_gone: int | None
    last_revoked: int | None


REVOCATION_LOG_EXTENTS = RowQuery(
    RevocationLogExtentRow,
    """
SELECT key_index,
    (SELECT MAX(last_number) FROM gone_htlcs WHERE gone_htlcs.channel_id = channels.channel_id),
    (SELECT MAX(commitment_number) FROM revoked WHERE revoked.channel_id = channels.channel_id)
FROM channels WHERE closed = 1
""",
)


def only(rows: Iterable[Row]) -> Row | None:
    """The row that a key finds, if there is one."""
    return next(iter(rows), None)


def labels_of(txids: Sequence[bytes], store: RowReader) -> dict[bytes, str]:
    """The labels of those transactions that have one."""
    found = dict[bytes, str]()
    for start in range(0, len(txids), TXIDS_AT_ONCE):
        some = txids[start : start + TXIDS_AT_ONCE]
        found.update(LABELS_OF_TXIDS.read(store, *some, *[b""] * (TXIDS_AT_ONCE - len(some))))
    return found
