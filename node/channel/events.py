"""Inputs of the channel state machine: peer messages, commands on HTLCs and closing, and chain events."""

from msgspec import Struct

from node.channel.closing.model import ClosingFeerates
from node.channel.interactive.model import Contribution, Outpoint
from node.channel.parameters import NegotiatedFeatures
from node.wire.codec import Message


class MessageReceived(Struct, frozen=True):
    """The peer sent a message of BOLT 2, announcement_signatures, or an error for this channel."""

    message: Message


class PeerConnected(Struct, frozen=True):
    """A session with the peer is up and init messages are exchanged."""

    features: NegotiatedFeatures


class PeerDisconnected(Struct, frozen=True):
    """The session ended. Also the first event of every channel after a restart, unless its session is adopted."""


class SessionHeld(Struct, frozen=True):
    """The backend lost the frontend of an idle channel's peer. The peer may still be connected to it."""


class SessionAdopted(Struct, frozen=True):
    """A held session continues with no message lost, so there is no channel_reestablish."""


class Add(Struct, frozen=True):
    """Offer an HTLC. The reply's value is its id."""

    command_id: int
    amount_msat: int
    payment_hash: bytes
    cltv_expiry: int
    onion: bytes
    path_key: bytes | None = None
    extra_fee_msat: int = 0
    is_accountable: bool = False  # bLIP 4
    is_own_payment: bool = False


class Fulfill(Struct, frozen=True):
    """Settle a received HTLC; remembered until it is irrevocable, connected or not. Repeating it does nothing."""

    htlc_id: int
    preimage: bytes
    is_short_keysend: bool = False
    attribution: bytes | None = None
    fulfillment_payload: bytes | None = None


class Fail(Struct, frozen=True):
    """Fail a received HTLC, unless it has a preimage. Repeating it does nothing."""

    htlc_id: int
    reason: bytes
    attribution: bytes | None = None
    is_withheld: bool = False  # stored now; sent on SendWithheldFailure or on reconnection


class SendWithheldFailure(Struct, frozen=True):
    """Send a failure that was withheld."""

    htlc_id: int


class FailMalformed(Struct, frozen=True):
    htlc_id: int
    sha256_of_onion: bytes
    failure_code: int


class HtlcsProcessed(Struct, frozen=True):
    """The backend has stored its decision on these received HTLCs, so their onions can be dropped."""

    htlc_ids: tuple[int, ...]


class HtlcFailedUpstream(Struct, frozen=True):
    """The incoming HTLC of this forward is irrevocably failed, and this force close has yet to resolve the outgoing one."""

    htlc_id: int


class ProposeFeerate(Struct, frozen=True):
    """Send update_fee. Does nothing if we are not the opener or cannot afford the feerate."""

    feerate_per_kw: int


class SignCommitment(Struct, frozen=True):
    """Sign pending updates, if there are any and our last signature was acknowledged."""


class StartMutualClose(Struct, frozen=True):
    """Start a mutual close. If one is under way, raise its feerate (option_simple_close)."""

    command_id: int
    script: bytes
    feerates: ClosingFeerates


class StartSplice(Struct, frozen=True):
    """Start a splice, or replace the pending one. The reply's value is its txid."""

    command_id: int
    amount_sat: int  # added to our balance; negative for a splice-out, and for a fee paid from the balance
    feerate_per_kw: int
    contribution: Contribution = Contribution()
    is_rbf: bool = False
    label: int = 0  # the caller's name for it, by which it finds the splice and its replacements again


class AbandonSplice(Struct, frozen=True):
    """Give up a splice for which we have not sent tx_signatures. Does nothing if there is none."""

    reason: str


class WithdrawSplice(Struct, frozen=True):
    """As AbandonSplice. But if the peer may have signed it, keep the splice, and double-spend our inputs."""

    reason: str


class SpliceAttemptDoubleSpent(Struct, frozen=True):
    """A conflict of a splice with inputs of our wallet is buried. Does nothing once we have sent tx_signatures."""

    txid: bytes


class QuiescenceProlonged(Struct, frozen=True):
    """The peer's splice is slow, and no HTLC is pending. It may go on, but payments no longer wait for it."""


class QuiescenceTimedOut(Struct, frozen=True):
    """The channel has been quiescent, or on its way there, for too long."""


class AwaitRetransmission(Struct, frozen=True):
    """Begin or end the wait for updates that the peer retransmits after its shutdown. We offer no close meanwhile."""

    is_waiting: bool


class StartForceClose(Struct, frozen=True):
    command_id: int
    reason: str


class AbandonOpening(Struct, frozen=True):
    """Give up a channel that has no funding yet."""

    reason: str
    told: str = ""  # sent to the peer instead of a private reason
    is_attempt_only: bool = False  # a dual-funded channel that has a funding gives up only its replacement


class AbandonFunding(Struct, frozen=True):
    """Close a channel whose signed funding transaction was never broadcast."""

    reason: str


class BumpFunding(Struct, frozen=True):
    """Replace the funding transaction of a dual-funded channel. The reply's value is the new txid."""

    command_id: int
    feerate_per_kw: int
    max_fee_sat: int


class SignFundingEarly(Struct, frozen=True):
    """The opener of a dual-funded channel should have sent tx_signatures first, and seems to wait for ours."""


class FundingTxBuilt(Struct, frozen=True):
    """The answer to BuildFundingTx: a signed, unpublished transaction with only segwit inputs."""

    tx: bytes
    output_index: int
    since_height: int = 0  # height from which an external wallet may have broadcast it; 0: not broadcast
    is_withheld: bool = False  # the peer's signature does not publish it


class Contributed(Struct, frozen=True):
    """The answer to Contribute."""

    contribution: Contribution


class ContributionSigned(Struct, frozen=True):
    """The answer to SignContribution: the witnesses of our wallet's inputs, in order."""

    txid: bytes
    witnesses: tuple[tuple[bytes, ...], ...]


class ContributionFailed(Struct, frozen=True):
    """The wallet could not carry out Contribute or SignContribution. The reason is not for the peer."""

    reason: str


class FundingConfirmed(Struct, frozen=True):
    """The funding transaction confirmed, with this actual script and amount."""

    height: int
    tx_index: int
    script: bytes
    amount_sat: int
    outpoint: Outpoint | None = None  # of the funding that it is about; None: the current one


class FundingUnconfirmed(Struct, frozen=True):
    """A reorg removed the funding transaction's block."""

    outpoint: Outpoint | None = None


class FundingConflictConfirmed(Struct, frozen=True):
    """A transaction that conflicts with our funding, or with one of its ancestors, is irrevocably confirmed."""

    outpoint: Outpoint | None = None  # None: the channel's first funding


class SpliceConflicted(Struct, frozen=True):
    """A block spends an input of a splice otherwise. Repeated when a reorg changes that."""

    outpoint: Outpoint  # the splice's funding output
    height: int  # of the first such block; 0 if there is none any more


class FundingSpent(Struct, frozen=True):
    """The funding output is spent. Repeated when that confirms, and with height 0 after a reorg."""

    tx: bytes
    height: int = 0  # 0: in the mempool only, and may leave it again
    outpoint: Outpoint | None = None


class FundingUnspent(Struct, frozen=True):
    """The spend of the funding output is in no block and has left the mempool."""

    outpoint: Outpoint | None = None


class OutputSpent(Struct, frozen=True):
    """An output of the closing commitment is spent. `height` is 0 until the spend confirms."""

    output_index: int
    tx: bytes
    height: int = 0
    is_second: bool = False  # the output of its second-stage HTLC transaction


class OutputUnspent(Struct, frozen=True):
    """A reorg removed the block that spent this output."""

    output_index: int
    is_second: bool = False


class RevocationLogLoaded(Struct, frozen=True):
    """The stored HTLCs of a breach commitment, and its row from release 0.1.0 if there is one."""

    gone: tuple[bytes, ...]
    commitment: bytes = b""


class RevocationLogChecked(Struct, frozen=True):
    """The stored revocation log was compared with the channel."""

    has_gap: bool


class DatabaseRestored(Struct, frozen=True):
    """The database is an older copy. Our commitment may be revoked until the peer confirms it."""


class FundingRecovered(Struct, frozen=True):
    """A static channel backup names a funding that we have signed, and that this copy of the channel lacks."""

    outpoint: Outpoint
    amount_sat: int
    remote_pubkey: bytes
    since_height: int


class NodeStarted(Struct, frozen=True):
    """The backend has started. The second event of every channel after a restart."""

    height: int


class ClaimDeadlines(Struct, frozen=True):
    """A block or more after a start: the heights at which the channel's HTLCs are lost unless we have claimed them."""

    heights: tuple[int, ...]


class NewBlock(Struct, frozen=True):
    """The chain's newest height. Also the third event of every channel after a restart."""

    height: int
    follows_outage: bool = False  # of our host, so a peer may be absent through no fault of its own


FundingEvent = (
    FundingConfirmed
    | FundingUnconfirmed
    | FundingConflictConfirmed
    | SpliceConflicted
    | FundingSpent
    | FundingUnspent
)
ChainEvent = FundingEvent | NewBlock
ForceCloseEvent = (
    OutputSpent | OutputUnspent | HtlcFailedUpstream | RevocationLogLoaded | RevocationLogChecked
)
SpliceCommand = (
    StartSplice
    | AbandonSplice
    | WithdrawSplice
    | SpliceAttemptDoubleSpent
    | QuiescenceProlonged
    | QuiescenceTimedOut
)


class SharedTxDoubleSpent(Struct, frozen=True):
    """A conflict of an interactive transaction with inputs of our wallet is irrevocably confirmed."""

    txid: bytes


WalletEvent = Contributed | ContributionSigned | ContributionFailed

ChannelInput = (
    MessageReceived
    | PeerConnected
    | PeerDisconnected
    | SessionHeld
    | SessionAdopted
    | Add
    | Fulfill
    | Fail
    | FailMalformed
    | SendWithheldFailure
    | HtlcsProcessed
    | HtlcFailedUpstream
    | ProposeFeerate
    | SignCommitment
    | StartMutualClose
    | AwaitRetransmission
    | StartForceClose
    | AbandonOpening
    | AbandonFunding
    | BumpFunding
    | SignFundingEarly
    | FundingTxBuilt
    | OutputSpent
    | OutputUnspent
    | RevocationLogLoaded
    | RevocationLogChecked
    | DatabaseRestored
    | FundingRecovered
    | SharedTxDoubleSpent
    | NodeStarted
    | ClaimDeadlines
    | SpliceCommand
    | WalletEvent
    | ChainEvent
)
