"""The state of a channel: one immutable value with everything that the backend must store.

An HTLC's progress is one ordered enum (`UpdateState`): offered, signed into the receiver's commitment,
acknowledged, signed into the offerer's, and the same steps again for its removal. A commitment holds the
HTLCs in a range of states, and signing or revoking advances states by a table (`node.channel.updates`). The
two `CommitmentTotals` are running sums over those ranges, so that checking a limit needs no pass over all
HTLCs.
"""

from enum import Enum, IntEnum
from typing import NamedTuple

from msgspec import Struct, field

from node.bitcoin.formats import CommitmentFormat
from node.bitcoin.transaction import txid_of
from node.channel.closing.model import MutualCloseState
from node.channel.dual.model import DualFunding
from node.channel.flat_codec import FlatCodec
from node.channel.interactive.construction import Construction
from node.channel.interactive.model import Contribution, Outpoint, SharedTransaction
from node.channel.interactive.signatures import Signing
from node.channel.parameters import NegotiatedFeatures, PartyParams, format_of
from node.crypto.shachain import Shachain
from node.wire.bolt2 import CommitmentSigned
from node.wire.features import ChannelType
from node.wire.ids import ChannelId, NodeId

SAT = 1_000  # msat per sat
ZERO_CONF_BLOCKS = 144  # for which an unconfirmed funding is trusted


class ChannelLifecycle(Enum):
    """The phase of a channel. The opening phases are named after what they wait for."""

    __hash__ = object.__hash__  # Enum's own is written in Python, and every step looks a phase up in a set

    ACCEPT_CHANNEL = "accept_channel"  # opener: open_channel is sent
    FUNDING_TX = "funding_tx"  # opener: the wallet builds the funding transaction
    FUNDING_CREATED = "funding_created"  # accepter: accept_channel is sent
    FUNDING_SIGNED = "funding_signed"  # opener: funding_created is sent
    FUNDING_CONFIRMED = "funding_confirmed"  # both: depth, and channel_ready both ways
    NORMAL = "normal"
    SHUTTING_DOWN = "shutting_down"  # a shutdown is sent, received or requested; HTLCs remain
    NEGOTIATING = "negotiating"  # both shutdowns exchanged, nothing left in the commitments
    CLOSING = "closing"  # a mutual close is signed by both; its depth is awaited
    FORCE_CLOSED = "force_closed"  # our commitment is published, or theirs was seen
    DATA_LOSS = "data_loss"  # the peer proved that our state is old: never publish ours
    CLOSED = "closed"  # the close is deeply confirmed; nothing more can happen
    FORGOTTEN = "forgotten"  # failed before it was funded; its row is deleted


OPENING = frozenset(
    {
        ChannelLifecycle.ACCEPT_CHANNEL,
        ChannelLifecycle.FUNDING_TX,
        ChannelLifecycle.FUNDING_CREATED,
        ChannelLifecycle.FUNDING_SIGNED,
    }
)
UPDATING = frozenset({ChannelLifecycle.NORMAL, ChannelLifecycle.SHUTTING_DOWN})
STEADY = frozenset(
    {ChannelLifecycle.FUNDING_CONFIRMED, ChannelLifecycle.NORMAL}
)  # phases that are not in the middle of an exchange of messages
ENDED = frozenset(
    {
        ChannelLifecycle.FORCE_CLOSED,
        ChannelLifecycle.DATA_LOSS,
        ChannelLifecycle.CLOSED,
        ChannelLifecycle.FORGOTTEN,
    }
)


class PeerConnectivity(Enum):
    """Whether messages about this channel can be exchanged with the peer."""

    __hash__ = object.__hash__

    OFFLINE = "offline"
    HELD = "held"  # a frontend may still hold the session: we cannot send, and nothing was rolled back
    SYNCING = "syncing"  # our channel_reestablish is sent, theirs is awaited
    ONLINE = "online"


class UpdateState(IntEnum):
    """How far an update has come on its way into both commitments.

    The offerer adds (1 to 5), the receiver removes (6 to 10). The receiver's commitment holds the HTLC from
    ADD_SIGNED to REMOVE_REVOKED, the offerer's from ADD_ACK_SIGNED to REMOVE_SENT. A fee update walks from 1 to 5.
    """

    ADD_SENT = 1
    ADD_SIGNED = 2  # the offerer signed the receiver's commitment with it
    ADD_REVOKED = 3  # the receiver revoked the commitment before
    ADD_ACK_SIGNED = 4  # the receiver signed the offerer's commitment with it
    COMMITTED = 5  # the offerer revoked: irrevocably committed
    REMOVE_SENT = 6
    REMOVE_SIGNED = 7  # the receiver signed the offerer's commitment without it
    REMOVE_REVOKED = 8
    REMOVE_ACK_SIGNED = 9  # the offerer signed the receiver's commitment without it
    REMOVED = 10  # the receiver revoked: irrevocably removed


class FulfillResolution(Struct, frozen=True, array_like=True, tag="Fulfilled"):
    preimage: bytes


class FailResolution(Struct, frozen=True, array_like=True, tag="Failed"):
    reason: bytes


class MalformedResolution(Struct, frozen=True, array_like=True, tag="Malformed"):
    sha256_of_onion: bytes
    failure_code: int


HtlcResolution = FulfillResolution | FailResolution | MalformedResolution


class Htlc(Struct, frozen=True, array_like=True):
    """One HTLC of either direction; its identity is (channel, direction, id) and nothing else."""

    id: int
    amount_msat: int
    payment_hash: bytes
    cltv_expiry: int
    state: UpdateState
    # kept, if offered, until the peer acknowledges it; if received, until the backend has processed it
    onion: bytes = b""
    path_key: bytes | None = None
    # offered: the peer's fulfill or fail; received: ours, whether sent or not
    resolution: HtlcResolution | None = None
    # received: beyond our dust exposure, or after our shutdown; offered, after a force close: failed upstream
    must_fail: bool = False
    since_commitment: int = 0  # the first commitment of the peer that held it
    is_short_keysend: bool = False  # received and fulfilled: its deadline is CLOSE_FOR_KEYSEND_BLOCKS
    accountable: int | None = None  # bLIP 4: the offerer's signal, passed on and reported, never acted on
    extra_fee_msat: int = 0  # bLIP 25: deducted by the offerer from the amount in the onion
    # BOLT 4 attribution data: for our fulfill or fail, or from the peer's fail
    attribution: bytes | None = None
    is_own_payment: bool = False  # offered for our own payment: no upstream HTLC depends on it
    fulfillment_payload: bytes | None = None  # received and fulfilled: sent upstream with the preimage


class CommitmentTotals(Struct, frozen=True, array_like=True):
    """Running totals of one side's next commitment. "local" and "offered" always mean ours."""

    local_msat: int = 0  # before fees and anchors, without the HTLCs
    remote_msat: int = 0
    offered_msat: int = 0
    offered_count: int = 0
    received_msat: int = 0
    received_count: int = 0
    trimmed_count: int = 0  # of the HTLCs above, those too small for an output of their own
    dust_msat: int = 0  # the amount that would be trimmed if the feerate rose

    @property
    def total_msat(self) -> int:
        return self.local_msat + self.remote_msat + self.offered_msat + self.received_msat

    @property
    def untrimmed_count(self) -> int:
        return self.offered_count + self.received_count - self.trimmed_count


class RemoteCommit(Struct, frozen=True, array_like=True):
    """A commitment of the peer that we have signed; its HTLCs follow from their states."""

    number: int
    txid: bytes
    feerate_per_kw: int
    local_msat: int
    remote_msat: int


class LocalCommit(Struct, frozen=True, array_like=True):
    """Our commitment, with the peer's signatures."""

    number: int
    txid: bytes
    feerate_per_kw: int
    local_msat: int
    remote_msat: int
    signature: bytes
    htlc_signatures: bytes  # 64 bytes each, in output order


class FundingTxInfo(Struct, frozen=True):
    txid: bytes
    output_index: int
    tx: bytes = b""  # the opener's, rebroadcast until it confirms
    first_height: int = 0  # when we began to wait for it
    height: int = 0  # of its block; 0 while unconfirmed
    tx_index: int = 0

    @property
    def earliest_height(self) -> int:
        """The lowest block that can contain the funding or a spend of it."""
        return min(self.first_height, self.height or self.first_height)

    @property
    def outpoint(self) -> Outpoint:
        return self.txid, self.output_index


class SpliceTx(Struct, frozen=True):
    """The transaction that spends one funding output and creates the next."""

    signing: Signing
    tx: bytes = b""  # signed by both; empty until the peer has signed
    is_double_spent: bool = False  # so deeply that we no longer count on it
    conflict_height: int = 0  # of the first block that spends one of its inputs otherwise
    is_withdrawn: bool = False  # the wallet double-spends its own inputs
    label: int = 0  # as in StartSplice
    # while the peer's tx_signatures are missing: see `node.channel.splicing.outcomes`
    is_acknowledged: bool = False  # it has signed a later commitment on it
    is_aborted: bool = False  # it has given the splice up at some time, so we do not ask for them
    stalled_height: int = 0  # since when it may have forgotten the splice; 0 if it has not
    probes_left: int = 0  # see `negotiation.probe`

    @property
    def shared(self) -> SharedTransaction:
        return self.signing.tx

    @property
    def can_be_published(self) -> bool:
        """Whether it is fully signed, and no block conflicts with it."""
        return bool(self.tx) and not (self.is_double_spent or self.conflict_height)

    @property
    def is_disowned(self) -> bool:
        """Whether the peer has given it up, although it can still publish it."""
        return self.is_aborted and self.stalled_height > 0


class Funding(Struct, frozen=True, kw_only=True):
    """One funding output and what differs by it. HTLCs, feerates and commitment numbers are the channel's."""

    info: FundingTxInfo
    sat: int
    index: int = 0  # how many splices lead to it; candidates that replace each other have the same
    local_spliced_sat: int = 0  # our contributions to those splices
    remote_pubkey: bytes = b""  # empty for an output of `unknown_tx`, until it is spent
    local_reserve_sat: int = 0  # as in `Channel.local`: what the peer must keep
    remote_reserve_sat: int = 0
    # the last that were signed for it, which may be revoked if it is inactive
    local_commit: LocalCommit | None = None
    remote_commits: tuple[RemoteCommit, ...] = ()
    splice: SpliceTx | None = None
    unknown_tx: bytes = b""  # after a data loss: the spend that may be a splice with this funding output

    @property
    def outpoint(self) -> Outpoint:
        return self.info.outpoint

    @property
    def is_abandoned(self) -> bool:
        """Whether it is a splice that nobody waits for, so that it holds up neither a close nor another splice."""
        splice = self.splice
        if splice is None or self.info.height:
            return False
        return splice.is_double_spent or (splice.is_aborted and not splice.tx)

    @property
    def short_channel_id(self) -> int | None:
        info = self.info
        return info.height << 40 | info.tx_index << 16 | info.output_index if info.height else None


class Quiescence(Struct, frozen=True):
    """The exchange of stfu, and the negotiation that it is for. We send no updates, and a disconnection ends it."""

    is_initiator: bool = False
    sent: bool = False
    received: bool = False
    is_aborting: bool = False  # our tx_abort is not echoed yet
    command_id: int | None = None  # of the StartSplice to answer
    splice_txid: bytes = b""  # once we have sent commitment_signed for it
    is_prolonged: bool = False  # the peer's splice takes longer than a payment can wait


class SpliceAttempt(Struct, frozen=True, kw_only=True):
    """A splice or an RBF of one, until we send tx_signatures."""

    is_initiator: bool
    is_rbf: bool
    feerate_per_kw: int
    amount_sat: int = 0  # our contribution to the funding output
    contribution: Contribution = Contribution()
    locktime: int | None = None  # set once splice_init or tx_init_rbf is sent or received
    construction: Construction | None = None
    funding: Funding | None = None  # from splice_ack on; its txid and `splice` are set by tx_complete
    timeouts: int = 0
    is_withdrawn: bool = False  # these two become those of its `SpliceTx`
    label: int = 0
    is_probe: bool = False  # aborted at tx_ack_rbf
    stalled_height: int = 0  # since when we hold back tx_signatures that are due; see `awaits_double_spend`
    is_double_spent: bool = False  # so deeply that it cannot confirm

    @property
    def awaits_double_spend(self) -> bool:
        """Whether it is withdrawn and could still confirm, so that we must not sign it."""
        return self.is_withdrawn and not self.is_double_spent

    @property
    def signing(self) -> Signing | None:
        return self.funding.splice.signing if self.funding and self.funding.splice else None

    @property
    def is_committed(self) -> bool:
        """Whether we have sent commitment_signed, so that the attempt outlives the connection."""
        return self.funding is not None and bool(self.funding.remote_commits)

    @property
    def may_be_signed_by_peer(self) -> bool:
        """Whether the peer signs first and has all that it needs for that. If we forgot it, the channel could stall."""
        return self.is_committed and self.signing is not None and not self.signing.tx.signs_first


class AbortedSplice(Struct, frozen=True):
    """A splice that was given up after our commitment_signed. The peer keeps that signature until it revokes."""

    commitment_number: int
    txid: bytes
    local_sat: int  # our contribution


class SignatureBatch(Struct, frozen=True):
    """The commitment_signed messages received since start_batch."""

    size: int
    messages: tuple[CommitmentSigned, ...] = ()


class Splicing(Struct, frozen=True, kw_only=True):
    """A channel's fundings other than the current one, and the negotiation of the next."""

    # of the current funding, as in `Funding`
    current: SpliceTx | None = None  # dropped once it is irrevocably confirmed
    index: int = 0
    local_spliced_sat: int = 0

    candidates: tuple[Funding, ...] = ()  # unlocked splices, oldest first; every update is signed for each
    inactive: tuple[Funding, ...] = ()  # no longer signed for, but watched until no reorg can revive them
    attempt: SpliceAttempt | None = None
    contribution: Contribution = Contribution()  # ours to the newest candidate, for the peer's RBF
    aborted: tuple[AbortedSplice, ...] = ()  # for the peer's present commitment number
    batch: SignatureBatch | None = None
    lock_sent: bytes = b""  # txids of the last splice_locked for a candidate
    lock_received: bytes = b""
    disowned_txid: bytes = b""  # how release 0.4.0 stored `SpliceTx.is_disowned`; converted at the start
    opening_reserves_sat: tuple[int, int] | None = None  # of `Channel.local` and `Channel.remote`
    former_short_channel_ids: tuple[int, ...] = ()
    disowned_count: int = 0  # in the channel's life
    peer_requires_confirmed: bool = False  # it has sent require_confirmed_inputs for a splice


NEVER_SPLICED = Splicing()


class OpeningParams(Struct, frozen=True):
    """Parameters that are needed only until the funding is signed."""

    push_msat: int
    feerate_per_kw: int
    command_id: int | None = None
    max_to_self_delay: int | None = None  # that the peer may ask of us, if below the policy's
    allows_zero_conf: bool = False  # the peer's minimum_depth may be 0
    withholds_funding: bool = False  # the operator broadcasts it


class RevokedHtlc(Struct, frozen=True, array_like=True):
    """The HTLC data needed to build a penalty for a revoked commitment."""

    offered: bool  # by us
    payment_hash160: bytes  # RIPEMD-160 of the payment hash: what the script has
    cltv_expiry: int


class SecondStageOutput(Struct, frozen=True, kw_only=True):
    """The confirmed output of an HTLC-success or HTLC-timeout transaction."""

    from_output: int  # of the commitment
    txid: bytes
    output_index: int
    sat: int
    height: int
    spent_height: int = 0
    spender: bytes = b""  # txid; counts while spent_height is set


class FundingSpend(Struct, frozen=True, gc=False):
    """The transaction that spent the funding output."""

    kind: str  # "mutual", "local", "remote", "remote_next", "revoked", "own_old", "future" or "unknown"
    tx: bytes
    height: int  # 0 while unconfirmed
    outputs: dict[int, int] = {}  # its outputs with a confirmed spend, and that spend's height
    number: int = 0  # of the commitment
    revoked_htlcs: tuple[RevokedHtlc, ...] | None = None  # those of a revoked one; None: not looked up yet
    second: tuple[SecondStageOutput, ...] = ()  # outputs of its confirmed HTLC transactions
    preimage_outputs: tuple[int, ...] = ()  # outputs whose last confirmed spend revealed a preimage
    spenders: dict[int, bytes] = {}  # txids, of those in `outputs`

    @property
    def txid(self) -> bytes:
        return txid_of(self.tx)


class FundedState(NamedTuple):
    """The funding and both commitments, which every channel has once funding is signed."""

    funding: FundingTxInfo
    local_commit: LocalCommit
    remote_commit: RemoteCommit


# Groups of a channel's fields. They are stored flat, under the names that releases have written.


class Revocations(Struct, frozen=True, gc=False):
    """The peer's per-commitment points, and the secrets with which it has revoked older commitments."""

    point: bytes = field(default=b"", name="remote_point")  # of remote_commit
    next_point: bytes = field(default=b"", name="remote_next_point")
    shachain: Shachain = Shachain()
    log_checksum: int = 0  # of the revocation log's rows
    checksum_since: int | None = None  # the first commitment that it covers; releases before 0.6.0 kept none
    has_log_gap: bool = False


class ReadyState(Struct, frozen=True, gc=False):
    """The exchange of channel_ready."""

    sent: bool = field(default=False, name="ready_sent")
    received: bool = field(default=False, name="ready_received")
    remote_alias: int | None = None


class AnnouncementState(Struct, frozen=True, gc=False):
    """The exchange of announcement_signatures."""

    # node signature, bitcoin signature
    remote_signatures: tuple[bytes, bytes] | None = field(default=None, name="remote_announcement")
    sent: bool = field(default=False, name="announcement_sent")  # ours, since the last reconnection
    # the peer's, with their short channel id, where they came before the channel was as deep for us
    early_signatures: tuple[int, bytes, bytes] | None = field(default=None, name="early_announcement")


class RestartState(Struct, frozen=True, gc=False):
    """After a start, the stored state may be revoked until the peer's channel_reestablish confirms it."""

    is_old_copy: bool = field(default=False, name="unproven")  # the database is known to be an older copy
    # no force close below this height; 0 once the peer has confirmed the state
    grace_until_height: int = field(default=0, name="doubted_until")
    deferred_close_reason: str = field(default="", name="to_close")  # of a force close that waits for that


class ChannelTotals(Struct, frozen=True, gc=False):
    """For reports. A channel that an earlier release opened counts from the upgrade."""

    sent_msat: int = 0  # in fulfilled HTLCs
    received_msat: int = 0
    withheld_msat: int = 0  # extra fees of offered HTLCs whose preimage we have


class Channel(Struct, frozen=True, kw_only=True, gc=False):
    """A channel. Changed only by `node.channel.step.step`, stored whole by `encode`, in the order of its fields."""

    channel_id: ChannelId  # the temporary one until the funding output is known
    local_node_id: NodeId
    remote_node_id: NodeId
    chain_hash: bytes
    is_opener: bool
    announce: bool
    type: ChannelType
    phase: ChannelLifecycle
    link: PeerConnectivity
    features: NegotiatedFeatures
    local: PartyParams
    remote: PartyParams  # before accept_channel: a blank
    funding_sat: int
    minimum_depth: int
    alias: int
    shutdown_script: bytes  # where a mutual close pays us, unless StartMutualClose names another
    opening: OpeningParams | None = None
    funding: FundingTxInfo | None = None

    # the commitments; numbers count up from 0
    local_commit: LocalCommit | None = None
    remote_commit: RemoteCommit | None = None  # the newest that is not revoked
    remote_next: RemoteCommit | None = None  # signed by us, not yet acknowledged
    revocations: Revocations = Revocations()
    revoked_last: bool = False  # our last revoke_and_ack went out after our last commitment_signed

    # the updates
    offered: dict[int, Htlc] = {}
    received: dict[int, Htlc] = {}
    next_offered_id: int = 0
    next_received_id: int = 0
    feerates: dict[UpdateState, int] = {}  # UpdateState.COMMITTED, and pending update_fees
    local_view: CommitmentTotals = CommitmentTotals()
    remote_view: CommitmentTotals = CommitmentTotals()
    unsigned_changes: bool = False  # our next commitment_signed would change something

    # ready and announced
    ready: ReadyState = ReadyState()
    announcement: AnnouncementState = AnnouncementState()

    # closing, and the wait for channel_reestablish after a start
    closing: MutualCloseState | None = None
    restart: RestartState = RestartState()
    failure: str = ""  # why it failed; sent again as an error to a peer that comes back
    spent: FundingSpend | None = None
    given_up: tuple[int, ...] = ()  # offered HTLCs already reported as failed after a close
    height: int = 0  # of the newest block seen
    push_msat: int | None = None  # from the opener; None: opened by a release that did not store it

    # for reports
    memo: str = ""
    totals: ChannelTotals = ChannelTotals()

    # the deferred close is due to the peer's error, which it would only repeat if we reestablished
    has_peer_error: bool = False

    is_close_requested: bool = False  # by a command, so our commitment does not wait for a CPFP child

    # `funding`, its commitments and the totals are those of the current funding: see `node.channel.fundings`
    splicing: Splicing = NEVER_SPLICED
    quiescence: Quiescence | None = None

    dual: DualFunding | None = None  # until the funding is irrevocably confirmed
    contributed_sat: int | None = None  # by us to a dual-funded open; None for version 1
    echoed_aborts: int = 0  # since the last negotiation, on this connection
    awaits_retransmission: bool = False  # see `events.AwaitRetransmission`

    @property
    def form(self) -> CommitmentFormat:
        """The commitment format."""
        return format_of(self.type)

    @property
    def funded(self) -> FundedState:
        """The funding and commitments. Only for a channel that is past its opening."""
        assert self.funding is not None, "the funding output is not known yet"
        assert self.local_commit is not None, "the peer has not signed our first commitment yet"
        assert self.remote_commit is not None, "we have not signed the peer's first commitment yet"
        return FundedState(self.funding, self.local_commit, self.remote_commit)

    @property
    def funding_outpoints(self) -> tuple[tuple[bytes, int], ...]:
        """Every output that may be the channel's funding on chain."""
        others = (each.outpoint for each in (*self.splicing.candidates, *self.splicing.inactive))
        return () if self.funding is None else (self.funding.outpoint, *others)

    @property
    def needs_splice_messages(self) -> bool:
        """Whether a splice is being signed or is not locked, so that the peer may send messages of option_splice."""
        attempt = self.splicing.attempt
        return bool(self.splicing.candidates) or (attempt is not None and attempt.is_committed)

    @property
    def has_pending_splice(self) -> bool:
        """Whether a splice is being signed, or is expected to lock."""
        attempt = self.splicing.attempt
        is_signing = attempt is not None and attempt.is_committed
        return is_signing or not all(funding.is_abandoned for funding in self.splicing.candidates)

    @property
    def is_paused(self) -> bool:
        """Whether a splice holds up updates. That is brief, and the channel stays usable, unless it `is_stalled`."""
        return self.quiescence is not None or (bool(self.splicing.candidates) and self.is_stalled)

    @property
    def is_stalled(self) -> bool:
        """Whether a splice holds up updates for longer than a payment can wait."""
        if self.quiescence is not None and self.quiescence.is_prolonged:
            return True
        candidates = self.splicing.candidates
        return bool(candidates) and any(each.splice and each.splice.stalled_height for each in candidates)

    @property
    def total_msat(self) -> int:
        """All msat of the channel, wherever they are; no event may change it."""
        return self.local_view.total_msat

    @property
    def wants_to_sign(self) -> bool:
        """Whether SignCommitment would send a commitment_signed now."""
        return (
            self.unsigned_changes
            and self.remote_next is None
            and self.link is PeerConnectivity.ONLINE
            and self.phase in UPDATING
            and not self.skips_fee_update
        )

    @property
    def skips_fee_update(self) -> bool:
        """Whether the close goes ahead with an update_fee that only one commitment has."""
        return self.closing is not None and self.closing.skips_fee_update

    @property
    def is_usable(self) -> bool:
        """Whether HTLCs can be added now, or as soon as it is no longer `is_paused`."""
        return (
            self.phase is ChannelLifecycle.NORMAL
            and self.link is PeerConnectivity.ONLINE
            and self.has_live_funding
            and not self.is_stalled
            and not self.revocations.has_log_gap
        )

    @property
    def has_live_funding(self) -> bool:
        """Whether the funding output is deep enough and unspent; a reorg may change that."""
        # bolt2.open_channel.push_unproven
        return self.spent is None and self.depth >= self.minimum_depth

    @property
    def is_zero_conf(self) -> bool:
        """Whether it is used without a confirmation, also after a reorg."""
        return not self.minimum_depth and self.local_commit is not None

    @property
    def unconfirmed_blocks(self) -> int:
        """For how many blocks the funding has been unconfirmed, or an earlier one that it depends on."""
        if self.funding is None or self.funding.height:
            return 0
        earlier = [funding for funding in self.splicing.inactive if funding.index < self.splicing.index]
        confirmed_index = max((funding.index for funding in earlier if funding.info.height), default=-1)
        waiting = (self.funding, *(funding.info for funding in earlier if funding.index > confirmed_index))
        return self.height - min(info.first_height for info in waiting)

    @property
    def is_funding_overdue(self) -> bool:
        """Whether a zero-conf funding is so late that the accepter's balance must stop growing."""
        return not self.minimum_depth and self.unconfirmed_blocks >= ZERO_CONF_BLOCKS

    @property
    def is_force_close_confirmed(self) -> bool:
        """Whether a block spends the funding output, other than by a mutual close."""
        return self.spent is not None and self.spent.height > 0 and self.spent.kind != "mutual"

    @property
    def is_pending_inbound(self) -> bool:
        """Whether a peer opened it and no block has held its funding: it may never exist, and we have nothing in it."""
        if (
            self.is_opener
            or self.contributed_sat
            or (self.ready.sent and (self.ready.received or not self.is_zero_conf))
            or self.spent is not None
            or self.phase in {ChannelLifecycle.FORGOTTEN, ChannelLifecycle.DATA_LOSS}
        ):
            return False
        return self.funding is None or not self.funding.height

    @property
    def is_broadcast_unsafe(self) -> bool:
        """Whether our commitment may be revoked, and must not be published now."""
        return self.restart.is_old_copy or self.height < self.restart.grace_until_height

    @property
    def awaits_reestablish(self) -> bool:
        """Whether the peer has not confirmed this state since we started, however long ago that is."""
        return self.restart.is_old_copy or self.restart.grace_until_height > 0

    @property
    def is_stale(self) -> bool:
        """Whether the database is known to be old, and neither the peer nor its commitment has confirmed this state."""
        kind = self.spent.kind if self.spent is not None and self.spent.height else ""
        is_old = self.restart.is_old_copy or self.phase is ChannelLifecycle.DATA_LOSS or kind == "future"
        return is_old and kind not in {"remote", "remote_next"}

    @property
    def is_recovered(self) -> bool:
        """Whether it comes from a static channel backup: it has no commitments, balances, limits or alias."""
        return self.local_commit is None and self.phase in {
            ChannelLifecycle.DATA_LOSS,
            ChannelLifecycle.CLOSED,
        }

    @property
    def is_quiet(self) -> bool:
        """Whether no update is uncommitted in either direction, so a restart needs no reestablish."""
        if self.link not in {PeerConnectivity.ONLINE, PeerConnectivity.HELD}:
            return False
        if self.phase in ENDED:
            return self.phase is not ChannelLifecycle.FORGOTTEN
        return (
            self.phase in STEADY
            and not self.restart.is_old_copy
            and self.remote_next is None
            and self.quiescence is None
            and (self.dual is None or not (self.dual.attempt or self.dual.is_aborting))
            and self.splicing.batch is None
            and len(self.feerates) <= 1
            and all(htlc.state is UpdateState.COMMITTED for htlc in self.offered.values())
            and all(htlc.state is UpdateState.COMMITTED for htlc in self.received.values())
        )

    @property
    def needs_interactive_tx(self) -> bool:
        """Whether the peer may send messages of splicing or dual funding that must not be lost."""
        is_open_pending = self.dual is not None and self.phase not in ENDED and not self.ready.received
        return self.needs_splice_messages or is_open_pending

    @property
    def awaited_funding(self) -> Signing | None:
        """The dual-funded transaction that we have signed, while the peer's tx_signatures are still of use."""
        if self.dual is None or self.ready.received or (self.funding is not None and self.funding.height):
            return None
        return self.dual.awaited

    @property
    def short_channel_id(self) -> int | None:
        """The real one, once the funding transaction is confirmed."""
        if self.funding is None or not self.funding.height:
            return None
        if not self.funding.tx_index and self.is_recovered:  # older backups don't have it
            return None
        return self.funding.height << 40 | self.funding.tx_index << 16 | self.funding.output_index

    @property
    def short_channel_ids(self) -> tuple[int, ...]:
        """Every id by which we know it: our alias, those from before its splices, and the real one."""
        return tuple(
            filter(None, (self.alias, *self.splicing.former_short_channel_ids, self.short_channel_id))
        )

    @property
    def depth(self) -> int:
        """Confirmations of the funding transaction."""
        if self.funding is None or not self.funding.height:
            return 0
        return max(0, self.height - self.funding.height + 1)

    @property
    def local_msat(self) -> int:
        """Our balance once all pending updates are committed, excluding HTLCs."""
        return self.local_view.local_msat

    @property
    def remote_msat(self) -> int:
        return self.local_view.remote_msat


_CODEC = FlatCodec(Channel, (Revocations, ReadyState, AnnouncementState, RestartState, ChannelTotals))
STORED_FORM = _CODEC.flat


def encode(channel: Channel) -> bytes:
    """The whole channel as one blob for the store."""
    return _CODEC.encode(channel)


def decode(blob: bytes) -> Channel:
    return _CODEC.decode(blob)
