"""The parameters negotiated when a channel opens, and our limits on what a peer may ask for."""

from msgspec import Struct

from node.bitcoin.formats import ANCHORS, STATIC_REMOTEKEY, ZERO_FEE, CommitmentFormat
from node.channel.admission import AdmissionRules
from node.wire.features import ChannelType, Feature, Features
from node.wire.ids import ChannelId, NodeId

MIN_FEERATE_PER_KW = 253  # Bitcoin Core's relay minimum, one satoshi a virtual byte, rounded up


class NegotiatedFeatures(Struct, frozen=True):
    """The channel-related features that both ends of the current connection support."""

    static_remotekey: bool = True
    anchors: bool = True
    scid_alias: bool = False
    large_channel: bool = False
    upfront_shutdown_script: bool = False
    shutdown_anysegwit: bool = False
    simple_close: bool = False
    dual_fund: bool = False
    zero_conf: bool = False
    route_blinding: bool = False
    attribution: bool = False
    quiesce: bool = False
    splice: bool = False
    zero_fee: bool = False


def negotiated(ours: Features, theirs: Features) -> NegotiatedFeatures:
    """The features of two init messages that both sides set, with either bit."""

    def both(feature: Feature) -> bool:
        return ours.supports(feature) and theirs.supports(feature)

    return NegotiatedFeatures(
        static_remotekey=both(Feature.OPTION_STATIC_REMOTEKEY),
        anchors=both(Feature.OPTION_ANCHORS),
        zero_fee=both(Feature.ZERO_FEE_COMMITMENTS),
        scid_alias=both(Feature.OPTION_SCID_ALIAS),
        large_channel=both(Feature.OPTION_SUPPORT_LARGE_CHANNEL),
        upfront_shutdown_script=both(Feature.OPTION_UPFRONT_SHUTDOWN_SCRIPT),
        shutdown_anysegwit=both(Feature.OPTION_SHUTDOWN_ANYSEGWIT),
        simple_close=both(Feature.OPTION_SIMPLE_CLOSE),
        dual_fund=both(Feature.OPTION_DUAL_FUND),
        route_blinding=both(Feature.OPTION_ROUTE_BLINDING),
        attribution=both(Feature.OPTION_ATTRIBUTION_DATA),
        quiesce=both(Feature.OPTION_QUIESCE),
        splice=both(Feature.OPTION_SPLICE),
        zero_conf=both(Feature.OPTION_ZEROCONF),
    )


def format_of(kind: ChannelType) -> CommitmentFormat:
    """The commitment format of a channel type."""
    if kind.zero_fee:
        return ZERO_FEE
    return ANCHORS if kind.anchors else STATIC_REMOTEKEY  # bolt2.funding_signed.type


class PartyParams(Struct, frozen=True):
    """One side's parameters from open_channel or accept_channel. Its limits bind the other side."""

    dust_limit_sat: int = 0
    max_htlc_value_in_flight_msat: int = 0
    channel_reserve_sat: int = 0  # that the other side must keep
    htlc_minimum_msat: int = 0
    to_self_delay: int = 0  # blocks that the other side must wait
    max_accepted_htlcs: int = 0
    funding_pubkey: bytes = b""
    revocation_basepoint: bytes = b""
    payment_basepoint: bytes = b""
    delayed_payment_basepoint: bytes = b""
    htlc_basepoint: bytes = b""
    upfront_shutdown_script: bytes = b""


class LocalParams(Struct, frozen=True, kw_only=True):
    """Our parameters for open_channel or accept_channel."""

    chain_hash: bytes
    # bolt2.open_channel.our_dust_limit
    dust_limit_sat: int = 354  # the least that every standard output script allows
    max_htlc_value_in_flight_msat: int = 20_000_000_000
    reserve_ppm: int = 10_000  # of the capacity, never below either dust limit
    reserve_sat: int | None = None  # instead of that share
    htlc_minimum_msat: int = 1
    to_self_delay: int = 144
    max_accepted_htlcs: int = 483
    minimum_depth: int = 3  # what we, as accepter, ask for
    shutdown_script: bytes  # where a mutual close pays us, unless StartMutualClose names another
    commit_to_shutdown_script: bool = False  # as upfront_shutdown_script


class OpenContext(Struct, frozen=True, kw_only=True):
    """Our inputs for a new channel, whichever side opens it."""

    remote_node_id: NodeId
    params: LocalParams
    features: NegotiatedFeatures
    alias: int  # random, of no other channel (BOLT 2, channel_ready)
    height: int  # of the chain, now
    allows_zero_conf: bool = False  # the funder is trusted not to double-spend the funding


class OpenRequest(Struct, frozen=True, kw_only=True):
    """Our request to open a channel."""

    command_id: int
    temporary_channel_id: ChannelId  # 32 random bytes, of no other channel with this peer
    funding_sat: int
    push_msat: int = 0
    feerate_per_kw: int
    announce: bool
    type: ChannelType | None = None  # None: the best that both sides know
    max_to_self_delay: int | None = None  # that the peer may ask of us; None: as the policy says
    memo: str = ""
    zero_conf: bool = False  # the peer must accept it with a minimum_depth of 0


class ChannelAcceptanceLimits(Struct, frozen=True, kw_only=True):
    """Limits on what we accept from a peer. The backend updates the feerates from its estimates."""

    min_funding_sat: int = 10_000
    max_funding_sat: int = 1_000_000_000
    max_push_ppm: int = 1_000_000  # of a channel that we open
    max_dust_limit_sat: int = 1_000  # much above the standard limits HTLCs turn into fees (BOLT 2)
    max_reserve_ppm: int = 100_000  # of the capacity; the floor of a small channel is its dust limit
    max_to_self_delay: int = 2_016
    max_minimum_depth: int = 144
    max_htlc_minimum_msat: int = 100_000_000
    min_htlc_value_in_flight_msat: int = 1_000_000
    min_accepted_htlcs: int = 1
    # these four and close_feerate_per_kw follow the chain (`node.channel.feerates`)
    min_feerate_per_kw: int = MIN_FEERATE_PER_KW
    max_feerate_per_kw: int = 100_000
    usual_feerate_per_kw: int = 10_000  # what a peer may always ask for, however small the channel
    low_feerate_per_kw: int = (
        MIN_FEERATE_PER_KW  # no honest estimate for a commitment without anchors is lower
    )
    # the largest share of a channel that a close may pay in fees; a peer may exceed it at the usual feerate
    max_fee_ppm: int = 200_000
    max_dust_exposure_msat: int = 50_000_000
    fee_spike_factor: int = 2  # BOLT 2, update_add_htlc: the opener's buffer
    forget_after_blocks: int = 2_016  # BOLT 2, channel_ready: the accepter need not wait for ever
    announce_depth: int = 6
    close_feerate_per_kw: int = 1_000  # the default for a mutual close
    # a week: fees have been high for days, and a commitment would not be mined sooner
    close_patience_blocks: int = 1_008
    # from the current wallet, since the one that a channel was opened with may be lost; None without a wallet
    shutdown_script: bytes | None = b""
    close_depth: int = 6  # confirmations after which a mutual close is final
    accepts_splices: bool = True
    splice_depth: int = 3  # the fewest confirmations before splice_locked
    # who is trusted now not to double-spend a splice; None: whoever was when the channel opened
    zero_conf_peers: frozenset[bytes] | None = None
    admission: AdmissionRules = AdmissionRules()

    def trusts(self, node_id: NodeId) -> bool:
        return self.zero_conf_peers is None or node_id in self.zero_conf_peers
