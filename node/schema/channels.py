"""API schema: listing channels and their HTLCs."""

from typing import TypedDict

from node.schema.call import Permission, call
from node.schema.closing import SweepInfo
from node.schema.forwards import RoutingPolicy
from node.schema.graph import AnnouncedPolicy


class PendingSplice(TypedDict):
    """A splice that is not locked yet. `amount_sat` is the change of our balance, and `fee_sat` is what we pay.

    `state` is signing (a signature is missing), unconfirmed, confirmed, conflicted (another spend has confirmed), or
    aborted (by the peer, which can still publish it).
    """

    txid: str
    output_index: int
    capacity_sat: int
    amount_sat: int
    fee_sat: int
    feerate_per_kw: int
    is_initiator: bool
    depth: int
    state: str


class ChannelInfo(TypedDict):
    """A channel. `usable` says whether it can carry a payment now; `offered` and `received` count pending HTLCs.

    `contributed_sat` is our part of a dual-funded open, and `funding_candidates` are its other RBF attempts.
    `exposure_msat` is what the node could not enforce of its HTLCs. `peer_exposure_msat` adds the peer's other channels
    and recent losses.
    """

    channel_id: str
    short_channel_id: str | None
    alias: str | None
    remote_alias: str | None
    node_id: str
    phase: str
    state: str
    status: str
    link: str
    is_opener: bool
    announce: bool
    type: str
    scid_alias: bool
    zero_conf: bool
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
    funding_outpoint: str | None
    closing_txid: str | None
    failure: str
    quiescent: bool
    splices: list[PendingSplice]
    contributed_sat: int | None
    funding_candidates: list[str]
    exposure_msat: int
    peer_exposure_msat: int


class ChannelLimits(TypedDict):
    """The limits that bind one side of a channel."""

    to_self_delay: int
    reserve_sat: int
    dust_limit_sat: int
    htlc_minimum_msat: int
    max_htlc_value_in_flight_msat: int
    max_accepted_htlcs: int


class CommitmentInfo(TypedDict):
    """Our latest commitment. The opener's balance is without the commitment fee and the anchors."""

    number: int
    txid: str
    remote_txid: str
    remote_next_txid: str | None
    feerate_per_kw: int
    weight: int
    base_fee_sat: int
    remote_base_fee_sat: int
    fee_sat: int
    local_msat: int
    remote_msat: int


class CommitmentHtlc(TypedDict):
    """An HTLC of our latest commitment."""

    direction: str
    id: int
    payment_hash: str
    amount_msat: int
    cltv_expiry: int
    forward_channel: str | None
    forward_id: int | None
    in_both_commitments: bool


class LocalPolicy(RoutingPolicy):
    """Our routing policy for a channel."""

    htlc_maximum_msat: int
    updated_s: int


class ChannelPolicies(TypedDict):
    """Both routing policies; the peer's only if it sent it to us directly, as for an unannounced channel."""

    local: LocalPolicy
    remote: AnnouncedPolicy | None


class CooperativeClose(TypedDict):
    """A cooperative close. `begun_by_us` is null if an earlier release did not store it."""

    begun_by_us: bool | None
    local_script: str
    remote_script: str
    local_sat: int
    remote_sat: int
    feerate_per_kw: int


class OutputResolution(TypedDict):
    """An output of a close, and what became of it."""

    what: str
    outpoint: str
    sat: int
    direction: str | None
    stage: int
    maturity_height: int
    outcome: str
    spending_txid: str | None


class PendingSweep(SweepInfo):
    """An output that is still to be swept, with the feerate that `bump` has set."""

    from_height: int
    bumped_per_kw: int | None


class CloseDetails(TypedDict):
    """A close that has begun."""

    kind: str
    txid: str | None
    tx: str
    weight: int
    fee_sat: int
    height: int
    depth: int
    cooperative: CooperativeClose | None
    limbo_sat: int
    outputs: list[OutputResolution]
    sweeps: list[PendingSweep]


class ChannelDetails(ChannelInfo):
    """A channel with its limits, commitment, HTLCs, routing policies and close."""

    former_short_channel_ids: list[str]
    funding_height: int
    first_height: int
    minimum_depth: int
    height: int
    chain_hash: str
    peer_alias: str | None
    memo: str
    push_msat: int | None
    sent_total_msat: int
    received_total_msat: int
    uptime_s: int
    lifetime_s: int
    aliases_negotiated: bool
    is_stale: bool
    close_address: str | None
    local_limits: ChannelLimits
    remote_limits: ChannelLimits
    commitment: CommitmentInfo | None
    htlcs: list[CommitmentHtlc]
    terms: ChannelPolicies | None
    close: CloseDetails | None


class PendingHtlc(TypedDict):
    """A pending HTLC. `belongs_to` is the other HTLC of its forward, as CHANNEL_ID:ID."""

    payment_hash: str
    channel_id: str
    node_id: str
    direction: str
    id: int
    amount_msat: int
    cltv_expiry: int
    blocks_left: int
    state: str
    waits_for: str
    belongs_to: str | None


class PendingHtlcs(TypedDict):
    """The pending HTLCs of all channels."""

    htlcs: list[PendingHtlc]


class ChannelCalls:
    """Channels."""

    @call(Permission.READ)
    def channels(self, node_id: str | None = None) -> list[ChannelInfo]:
        """List channels that are not yet fully resolved on-chain, optionally those of one peer."""

    @call(Permission.READ)
    def channeldetails(
        self,
        *,
        node_id: str | None = None,
        channel_id: str | None = None,
        closed: bool = False,
        funding_outpoint: str | None = None,
    ) -> list[ChannelDetails]:
        """List channels as `channels` does, with limits, commitment, HTLCs, routing policies and the close.

        `closed` adds fully resolved channels; `channel_id` and `funding_outpoint` (TXID:OUTPUT) find those too.
        `local_limits` bind this node.
        `close.kind` is mutual, local, remote, remote_next, revoked, own_old, future, unknown, or awaited (from the
        peer, after data loss). The peer of an open channel was connected for `uptime_s` of `lifetime_s`, which leaves
        out our own downtime.
        """

    @call(Permission.READ)
    def htlcs(self, *, payment_hash: str = "") -> PendingHtlcs:
        """List pending HTLCs, optionally those of one payment hash, and what each is waiting for."""
