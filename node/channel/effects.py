"""Effects that the channel state machine asks of the backend, in order: store, send, publish, reply."""

from msgspec import Struct

from node.channel.interactive.model import ContributionRequest, SharedTransaction
from node.channel.model import Funding, Htlc
from node.wire.bolt7 import ChannelAnnouncement
from node.wire.codec import Message
from node.wire.ids import ChannelId


class AssignChannelId(Struct, frozen=True):
    """Replace the temporary id. If the new one is taken: discard the step, send an error, and forget."""

    temporary_channel_id: ChannelId
    channel_id: ChannelId


class StoreChannel(Struct, frozen=True):
    """Store the channel durably before any later effect runs. Once per batch is enough."""


class StoreRevocationLog(Struct, frozen=True):
    """Store the HTLCs needed to punish these revoked commitments (`node.channel.onchain.revoked`)."""

    first_number: int
    last_number: int
    data: bytes


class ForgetChannel(Struct, frozen=True):
    """Delete the channel, which never held funds."""


class SendMessage(Struct, frozen=True):
    message: Message


class DisconnectPeer(Struct, frozen=True):
    """End the session with the peer, after the messages already sent."""

    reason: str
    backs_off: bool = (
        False  # the peer may repeat its fault on every connection, so the dispatcher chooses when
    )


class BuildFundingTx(Struct, frozen=True):
    """Build and sign a transaction with this output, unpublished. Answer with FundingTxBuilt or Abandon."""

    script: bytes
    amount_sat: int


class ReleaseFunding(Struct, frozen=True):
    """Release the inputs of a funding transaction that will never be broadcast."""

    tx: bytes


class Contribute(Struct, frozen=True):
    """Select and lock UTXOs for an interactive transaction. Answer with Contributed or ContributionFailed."""

    request: ContributionRequest


class SignContribution(Struct, frozen=True):
    """Reserve our inputs durably, and sign them. Answer with ContributionSigned or ContributionFailed."""

    tx: SharedTransaction


class ReleaseContribution(Struct, frozen=True):
    """Release the inputs of an attempt for which our tx_signatures were never sent."""

    txid: bytes = b""  # empty before SignContribution


class WatchFunding(Struct, frozen=True):
    """Report when this output confirms (FundingConfirmed) and when it is spent (FundingSpent)."""

    txid: bytes
    output_index: int


class WatchFundings(Struct, frozen=True):
    """The channel's fundings have changed: watch each of them as for WatchFunding, and no other."""


class SpliceSigned(Struct, frozen=True):
    """We have sent tx_signatures for a splice, so it may confirm."""

    funding: Funding


class SpliceAborted(Struct, frozen=True):
    """A splice was given up before we signed it."""

    reason: str


class FundingChanged(Struct, frozen=True):
    """A splice is locked, or the chain has chosen another funding for a channel that has ended."""

    previous: Funding
    funding: Funding


class PublishTx(Struct, frozen=True):
    """Broadcast a transaction, and rebroadcast it at every block until it confirms or conflicts."""

    tx: bytes
    why: str


class CommandReply(Struct, frozen=True):
    """The answer to a command; error is None where it succeeded."""

    command_id: int
    error: str | None = None
    value: int | bytes | None = None


class ChannelBecameReady(Struct, frozen=True):
    """Both sides have sent channel_ready, so HTLCs may be added."""


class AnnounceChannel(Struct, frozen=True):
    """Add the complete channel_announcement to the graph and gossip it."""

    message: ChannelAnnouncement


class HtlcLockedIn(Struct, frozen=True):
    """A received HTLC is irrevocably committed: forward it, claim it, or fail it."""

    htlc: Htlc  # must_fail: answer with a temporary failure, reveal nothing


class HtlcFulfilled(Struct, frozen=True):
    """We learned the preimage of an offered HTLC. This is final, whatever happens to the channel."""

    htlc_id: int
    preimage: bytes
    attribution: bytes | None = None
    fulfillment_payload: bytes | None = None


class HtlcFailed(Struct, frozen=True):
    """An offered HTLC was irrevocably failed. `reason` is untrusted: see `unwrap_failure`."""

    htlc_id: int
    reason: bytes
    attribution: bytes | None = None


class HtlcMalformed(Struct, frozen=True):
    """As HtlcFailed, where the peer could not read the onion."""

    htlc_id: int
    sha256_of_onion: bytes
    failure_code: int


class HtlcDropped(Struct, frozen=True):
    """An HTLC that we offered was never committed and is gone; its id will be used again."""

    htlc_id: int


class ReceivedHtlcRemoved(Struct, frozen=True):
    """A received HTLC is irrevocably removed, so its records can be deleted."""

    htlc_id: int
    fulfilled: bool


class ForceClosed(Struct, frozen=True):
    """The channel failed, and is resolved on chain from here on."""

    reason: str


class DataLossDetected(Struct, frozen=True):
    """The peer or the chain proved our state outdated. Any channel not yet reestablished may be too."""

    was_known: bool = False  # we already knew that the database is an older copy


class ChannelFullyClosed(Struct, frozen=True):
    """The close is deeply confirmed, and nothing is left to do."""


WalletEffect = Contribute | SignContribution | ReleaseContribution

SpliceEffect = WatchFundings | SpliceSigned | SpliceAborted | FundingChanged
Effect = (
    AssignChannelId
    | StoreChannel
    | StoreRevocationLog
    | ForgetChannel
    | SendMessage
    | DisconnectPeer
    | BuildFundingTx
    | ReleaseFunding
    | WalletEffect
    | WatchFunding
    | SpliceEffect
    | PublishTx
    | CommandReply
    | ChannelBecameReady
    | AnnounceChannel
    | HtlcLockedIn
    | HtlcFulfilled
    | HtlcFailed
    | HtlcMalformed
    | HtlcDropped
    | ReceivedHtlcRemoved
    | ForceClosed
    | DataLossDetected
    | ChannelFullyClosed
)
Effects = tuple[Effect, ...]
