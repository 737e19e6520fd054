"""What can happen to a channel. Commands are imperative, facts are past tense; `command_id` returns in a Reply."""

from msgspec import Struct

from node.channel.closing.model import Feerates
from node.channel.parameters import Negotiated
from node.wire.codec import Message


class Received(Struct, frozen=True):
    """The peer sent a message of BOLT 2, announcement_signatures, or an error for this channel."""

    message: Message


class Connected(Struct, frozen=True):
    """A session with the peer is up and init messages are exchanged."""

    features: Negotiated


class Disconnected(Struct, frozen=True):
    """The session ended. Also the first event of every channel after a restart, unless its session is adopted."""


class Held(Struct, frozen=True):
    """The link to the frontend of a quiet channel's peer is gone: the peer may not notice."""


class Adopted(Struct, frozen=True):
    """The peer's session went on, with nothing lost: no channel_reestablish."""


class Add(Struct, frozen=True):
    """Offer an HTLC; the Reply's value is its id."""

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
    is_withheld: bool = False  # stored now, and sent with a Release or on reconnection


class Release(Struct, frozen=True):
    """Send a failure that was withheld."""

    htlc_id: int


class FailMalformed(Struct, frozen=True):
    htlc_id: int
    sha256_of_onion: bytes
    failure_code: int


class Taken(Struct, frozen=True):
    """The backend has durably decided what these received HTLCs are: their onions are no longer needed."""

    htlc_ids: tuple[int, ...]


class UpdateFee(Struct, frozen=True):
    """Ask for a new fee rate; nothing happens where it cannot be afforded or is not ours to ask."""

    feerate_per_kw: int


class Sign(Struct, frozen=True):
    """Commit to what is pending, if anything is and the last signature was acknowledged."""


class Shutdown(Struct, frozen=True):
    """Close with the peer's consent. While closing: pay this (higher) fee rate instead (option_simple_close)."""

    command_id: int
    script: bytes
    feerates: Feerates


class ForceClose(Struct, frozen=True):
    command_id: int
    reason: str


class Abandon(Struct, frozen=True):
    """Give up a channel that has no funding yet."""

    reason: str
    told: str = ""  # what the peer hears, where the reason is nobody else's business


class Funded(Struct, frozen=True):
    """The answer to Fund: a signed, unpublished transaction with only segwit inputs."""

    tx: bytes
    output_index: int
    since_height: int = 0  # where an external wallet may have broadcast it already; 0: nobody has


class FundingConfirmed(Struct, frozen=True):
    """The funding transaction is in a block: what its output really holds."""

    height: int
    tx_index: int
    script: bytes
    amount_sat: int


class FundingUnconfirmed(Struct, frozen=True):
    """A reorganisation took the funding transaction's block away."""


class FundingDoubleSpent(Struct, frozen=True):
    """A transaction that conflicts with our funding, or with one of its ancestors, is irrevocably confirmed."""


class FundingSpent(Struct, frozen=True):
    """The funding output is spent; again with a height when that confirms, with 0 when a reorganisation undoes it."""

    tx: bytes
    height: int = 0  # 0: in the mempool only, and may leave it again


class FundingUnspent(Struct, frozen=True):
    """What spent the funding output is in no block, and has left the mempool."""


class OutputSpent(Struct, frozen=True):
    """An output of the commitment that spent the funding is spent; with a height once a block holds that."""

    output_index: int
    tx: bytes
    height: int = 0
    is_second: bool = False  # not the output itself, but what an HTLC transaction made of it


class OutputUnspent(Struct, frozen=True):
    """A reorganisation took the block of that spend away."""

    output_index: int
    is_second: bool = False


class RevokedFound(Struct, frozen=True):
    """Of `revoked_unread`: what StoreGone kept of HTLCs that it held, and what release 0.1.0 did, if anything."""

    gone: tuple[bytes, ...]
    commitment: bytes = b""


class Restored(Struct, frozen=True):
    """The database is an older copy: until the peer shows that it knows no more, ours may be revoked."""


class Started(Struct, frozen=True):
    """Our process has: the second event of every channel after a restart."""

    height: int


class Block(Struct, frozen=True):
    """The chain's newest height. Also the third event of every channel after a restart."""

    height: int


ChainEvent = (
    FundingConfirmed | FundingUnconfirmed | FundingDoubleSpent | FundingSpent | FundingUnspent | Block
)

Event = (
    Received
    | Connected
    | Disconnected
    | Held
    | Adopted
    | Add
    | Fulfill
    | Fail
    | FailMalformed
    | Release
    | Taken
    | UpdateFee
    | Sign
    | Shutdown
    | ForceClose
    | Abandon
    | Funded
    | OutputSpent
    | OutputUnspent
    | RevokedFound
    | Restored
    | Started
    | ChainEvent
)
