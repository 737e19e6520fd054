"""The state of a dual-funded open, from open_channel2 until no reorg can replace its funding."""

from msgspec import Struct

from node.channel.interactive.construction import Construction
from node.channel.interactive.model import Contribution, Outpoint, SharedTransaction
from node.channel.interactive.signatures import Signing


class FundingParams(Struct, frozen=True, kw_only=True):
    """Our part in a dual-funded open. It is the same in every RBF attempt."""

    amount_sat: int = 0
    max_fee_sat: int = 0  # the most that we pay in an attempt that the peer begins
    may_sign_first: bool = True  # if not, the peer can never hold back a transaction with our inputs
    min_depth: int = 1  # of our open, if the peer adds inputs or it is replaced
    coins: tuple[Outpoint, ...] = ()
    min_confirmations: int = 0


class FundingAttempt(Struct, frozen=True, kw_only=True):
    """A funding transaction, or an RBF of it, until we send tx_signatures."""

    number: int
    is_initiator: bool
    feerate_per_kw: int
    locktime: int
    max_fee_sat: int
    remote_sat: int | None = None  # None until the peer has answered us
    contribution: Contribution | None = None  # None until the wallet has answered
    construction: Construction | None = None
    signing: Signing | None = None  # from our commitment_signed on
    remote_signature: bytes = b""  # of our first commitment


class DualFunding(Struct, frozen=True, kw_only=True):
    terms: FundingParams
    attempt: FundingAttempt | None = None
    attempts: int = 1  # begun so far
    signed: tuple[Signing, ...] = ()  # we have sent tx_signatures, so each may confirm; oldest first
    disowned: tuple[bytes, ...] = ()  # txids of those that the peer will not sign
    double_spent: tuple[bytes, ...] = ()
    peer_requires_confirmed: bool = False
    is_aborting: bool = False  # our tx_abort is not echoed yet
    command_id: int | None = None  # of the open or the RBF to answer

    @property
    def is_committed(self) -> bool:
        """Whether we have sent commitment_signed for the attempt, so that it outlives the connection."""
        return self.attempt is not None and self.attempt.signing is not None

    @property
    def previous(self) -> tuple[SharedTransaction, ...]:
        return tuple(each.tx for each in self.signed)

    @property
    def awaited(self) -> Signing | None:
        """The transaction that we have signed, and the peer has yet to."""
        last = self.signed[-1] if self.signed else None
        return last if last and last.remote is None and last.tx.txid not in self.disowned else None
