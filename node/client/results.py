"""What the typed calls return. Fields are named as in the HTTP API; those that a later release adds are ignored."""

from typing import Any

from msgspec import Struct

from node.client.states import (
    ChannelLink,
    ChannelPhase,
    HtlcState,
    InvoiceState,
    OfferState,
    OrderState,
    PaymentStatus,
    RefundState,
)


class Frontend(Struct, frozen=True):
    """A frontend that is connected to the backend."""

    id: str
    version: str
    sessions: int
    messages_in: int
    messages_out: int
    bytes_in: int
    bytes_out: int
    delay_ms: float
    graph_sequence: int


class GraphSize(Struct, frozen=True):
    """The size of the public graph."""

    channels: int
    nodes: int
    sequence: int
    synced: bool = False  # also from an older node, which does not tell
    synced_until_s: int | None = None
    unverified_channels: int = 0


class ForwardTotals(Struct, frozen=True):
    """Counts of forwards, and the fees earned."""

    settled: int
    failed: int
    pending: int
    fee_msat: int


class SentTotals(Struct, frozen=True):
    """Counts of outgoing payments."""

    settled: int
    failed: int
    pending: int


class ReceivedTotals(Struct, frozen=True):
    """Incoming payments."""

    count: int
    msat: int


class Info(Struct, frozen=True):
    """The node's identity, chain state and totals."""

    node_id: str
    alias: str
    color: str
    features: str
    network: str
    block_height: int
    block_hash: str
    block_age_s: int
    chain_failure: str | None
    chain_trouble: str | None
    epoch: int
    version: str
    addresses: list[str]
    frontends: list[Frontend]
    graph: GraphSize
    forwards: ForwardTotals
    sent: SentTotals
    received: ReceivedTotals
    wallet: dict[str, Any]
    channel_backup: dict[str, Any]
    store: dict[str, Any]
    peers: int
    channels: int
    bitcoinds: list[dict[str, Any]] = []
    channels_usable: int = 0
    channels_by_phase: dict[str, int] = {}


class Alarm(Struct, frozen=True):
    """A condition that needs the operator's attention."""

    text: str
    remedy: str
    urgent: bool
    code: str = ""  # empty from a node before 0.5.0


class _LaterPeerFields(Struct, frozen=True, kw_only=True):
    """Keyword-only, so that these come after the fields of events."""

    alias: str = ""
    last_seen_s: float | None = None
    observed_s: int = 0
    uptime_s: int = 0
    disconnections: int = 0


class Peer(_LaterPeerFields, frozen=True):
    """A peer that is connected or has channels with the node."""

    node_id: str
    connected: bool
    frontend: str | None
    session: str | None
    address: str
    channels: int


class Connected(Struct, frozen=True):
    """A peer's connection, and the frontend that holds it."""

    node_id: str
    frontend: str
    session: str


class PendingSplice(Struct, frozen=True):
    """A splice that is not locked yet. `amount_sat` is the change of our balance, and `fee_sat` is what we pay."""

    txid: str
    output_index: int
    capacity_sat: int
    amount_sat: int
    fee_sat: int
    feerate_per_kw: int
    is_initiator: bool
    depth: int
    state: str


class Spliced(Struct, frozen=True):
    """A splice transaction that was broadcast."""

    channel_id: str
    txid: str
    output_index: int
    capacity_sat: int
    amount_sat: int
    fee_sat: int
    feerate_per_kw: int


class _LaterChannelFields(Struct, frozen=True, kw_only=True):
    """By keyword, so that `ChannelEvent` can add required fields."""

    zero_conf: bool = False
    status: str = ""
    funding_outpoint: str | None = None
    quiescent: bool = False
    splices: list[PendingSplice] = []
    contributed_sat: int | None = None
    funding_candidates: list[str] = []
    exposure_msat: int = 0
    peer_exposure_msat: int = 0


class Channel(_LaterChannelFields, frozen=True):
    """A channel. `usable` says whether it can carry a payment now; `offered` and `received` count pending HTLCs."""

    channel_id: str
    short_channel_id: str | None
    alias: str | None
    remote_alias: str | None
    node_id: str
    phase: ChannelPhase
    state: str
    link: ChannelLink
    is_opener: bool
    announce: bool
    type: str
    scid_alias: bool
    capacity_sat: int
    local_msat: int
    remote_msat: int
    balance_msat: int
    spendable_msat: int
    receivable_msat: int
    offered: int
    received: int
    offered_msat: int
    received_msat: int
    usable: bool
    depth: int
    funding_txid: str | None
    closing_txid: str | None
    failure: str


class Opened(Struct, frozen=True):
    """A channel whose funding transaction was broadcast."""

    channel_id: str
    funding_txid: str
    channel_ids: list[str]


class Closing(Struct, frozen=True):
    """A channel whose close has begun."""

    channel_id: str


class NewInvoice(Struct, frozen=True):
    """`preimage` is set only for a hold invoice whose preimage the node knows, `warning` if paying may fail."""

    payment_hash: str
    bolt11: str
    number: int
    preimage: str | None = None
    warning: str | None = None


class InvoiceHtlc(Struct, frozen=True):
    """One HTLC that pays an invoice. `state` is accepted, settled or failed."""

    short_channel_id: str | None
    id: int
    amount_msat: int
    total_msat: int
    cltv_expiry: int
    accepted_height: int
    accepted_s: float
    resolved_s: float | None
    state: HtlcState
    custom_records: dict[str, str]
    accountable: int | None


class _OfferPaidToUs(Struct, frozen=True, kw_only=True):
    """Keyword-only, so that these come after the fields of events."""

    offer_id: str | None = None
    payer_id: str | None = None
    payer_note: str = ""
    quantity: int | None = None


class Invoice(_OfferPaidToUs, frozen=True):
    """An invoice or a received keysend."""

    payment_hash: str
    bolt11: str
    description: str
    amount_msat: int | None
    received_msat: int
    state: InvoiceState
    paid: bool
    hold: bool
    held_msat: int
    stranded_msat: int
    parts: int
    release_height: int | None
    keysend: bool
    number: int
    paid_number: int
    created_s: float
    received_s: float
    preimage: str | None
    expires_at_s: int | None
    expired: bool
    lost_msat: int
    custom_records: dict[str, str]
    htlcs: list[InvoiceHtlc]


class DecodedInvoice(Struct, frozen=True):
    """The fields of a BOLT 11 invoice. `route_hints` and `blinded_paths` are their counts."""

    network: str
    amount_msat: int | None
    payment_hash: str
    payment_secret: str
    node_id: str
    description: str | None
    expires_at_s: int
    min_final_cltv_expiry_delta: int
    route_hints: int
    blinded_paths: int = 0


class PaymentResult(Struct, frozen=True):
    """How a payment ended: `status` is settled or failed. `failure_code` is an `ErrorCode`."""

    status: PaymentStatus
    payment_hash: str
    preimage: str | None
    fee_msat: int
    parts: int
    duration_ms: float
    reason: str
    # An idempotency key may return a result that an earlier release stored without these.
    failure_code: str | None = None
    onion_failure: str | None = None
    failed_hop: int | None = None

    @property
    def settled(self) -> bool:
        """Whether the payee was paid."""
        return self.status == "settled"


class _OfferPaidByUs(Struct, frozen=True, kw_only=True):
    """Keyword-only, as above."""

    offer_id: str | None = None
    bolt12: str = ""


class Payment(_OfferPaidByUs, frozen=True):
    """An outgoing payment: `status` is running, settled or failed."""

    number: int
    begun_s: float
    payment_hash: str
    status: PaymentStatus
    destination: str
    to_ourselves: bool
    amount_msat: int
    fee_msat: int
    parts: int
    pending_parts: int
    preimage: str | None
    reason: str
    failure_code: str | None
    onion_failure: str | None
    failed_hop: int | None
    attempt_id: str
    index: int
    ended_s: float | None
    bolt11: str
    description: str
    custom_records: dict[str, str]

    @property
    def settled(self) -> bool:
        """Whether the payee was paid."""
        return self.status == "settled"


class Offer(Struct, frozen=True):
    """A BOLT 12 offer of the node: `bolt12` is what payers need. `state` is active, disabled or expired."""

    offer_id: str
    bolt12: str
    uri: str
    state: OfferState
    amount_msat: int | None
    description: str
    issuer: str
    quantity_max: int | None
    expires_at_s: int | None
    blinded: bool
    payments: int
    received_msat: int
    number: int
    created_s: float
    problem: str = ""


class QrCode(Struct, frozen=True):
    """`image` is a `data:` URI of an SVG image."""

    image: str


class DecodedBolt12(Struct, frozen=True):
    """`type` is offer, refund, invoice_request or invoice. `paths` is their count. Its texts are somebody else's."""

    type: str
    bolt12: str
    offer_id: str | None
    networks: list[str]
    amount_msat: int | None
    currency: str | None
    currency_amount: int | None
    description: str
    issuer: str
    node_id: str | None
    paths: int
    introduction_nodes: list[str]
    quantity_max: int | None
    expires_at_s: int | None
    quantity: int | None
    payer_id: str | None
    payer_note: str
    payment_hash: str | None


class OfferPaymentResult(PaymentResult, frozen=True, kw_only=True):
    """How the payment of an offer ended. `bolt12` is the invoice, which with the preimage proves the payment."""

    offer_id: str
    amount_msat: int
    bolt12: str


class Refund(Struct, frozen=True):
    """A BOLT 12 refund of the node: whoever has `bolt12` can claim it. `state` is open, paying, paid, disabled or expired."""

    refund_id: str
    bolt12: str
    state: RefundState
    amount_msat: int
    max_fee_msat: int
    description: str
    issuer: str
    expires_at_s: int
    blinded: bool
    payment_hash: str | None
    number: int
    created_s: float


class RefundClaim(Struct, frozen=True):
    """The invoice that was sent for somebody else's refund, and whether it was paid in time."""

    payment_hash: str
    bolt12: str
    amount_msat: int
    paid: bool


class Forward(Struct, frozen=True):
    """A forward that has ended: `status` is settled or failed."""

    number: int
    ended_s: float
    in_channel: str | None
    out_channel: str | None
    in_msat: int
    out_msat: int
    fee_msat: int
    took_ms: int
    status: PaymentStatus
    reason: str
    in_htlc_id: int | None
    out_htlc_id: int | None


class LspOrder(Struct, frozen=True):
    """A channel that a wallet has ordered. `state` is waiting, expired, opened, paid or failed."""

    order_id: str
    protocol: str
    node_id: str
    state: OrderState
    alias: str
    created_s: float
    expires_s: float
    payment_msat: int | None
    fee_msat: int | None
    paid_msat: int
    channel_id: str | None
    capacity_sat: int | None
    keep_until_height: int | None
    failure: str


class JitInvoice(Struct, frozen=True):
    """An invoice that buys a JIT channel. The LSP withholds `fee_msat` of its payment."""

    payment_hash: str
    bolt11: str
    number: int
    fee_msat: int


class Balance(Struct, frozen=True):
    """The on-chain balance. `free_sat` excludes the anchor reserve and channels being opened."""

    confirmed_sat: int
    unconfirmed_sat: int
    kept_for_closes_sat: int
    free_sat: int
    immature_sat: int = 0


class StressOutcome(Struct, frozen=True):
    """What force closes by one side would cost. The four parts add up to `fee_sat`."""

    fee_sat: int
    commitment_fee_sat: int
    cpfp_fee_sat: int
    htlc_fee_sat: int
    sweep_fee_sat: int
    wallet_fee_sat: int
    lost_sat: int
    unavoidable_sat: int
    deposit_sat: int
    waiting_channels: int
    waiting_fee_sat: int


class StressedChannel(Struct, frozen=True):
    """A channel's fees and loss, whichever side's close is worse."""

    channel_id: str
    short_channel_id: str | None
    node_id: str
    htlcs: int
    fee_sat: int
    lost_sat: int


class Stress(Struct, frozen=True):
    """A forecast of force closes in a fee spike."""

    feerate_per_kw: int
    height: int
    channels: int
    htlcs: int
    wallet_sat: int
    deposit_sat: int
    peers_close: StressOutcome
    we_close: StressOutcome
    worst_channels: list[StressedChannel]


class Address(Struct, frozen=True):
    """An address of the on-chain wallet."""

    address: str


class Withdrawal(Struct, frozen=True):
    """An on-chain payment that was broadcast."""

    txid: str
