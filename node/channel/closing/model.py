"""The stored state of a mutual close."""

from msgspec import Struct
from msgspec.structs import replace

from node.wire.bolt2 import ClosingComplete


class ClosingFeerates(Struct, frozen=True):
    """The preferred, lowest and highest feerate of a mutual close."""

    preferred_per_kw: int
    min_per_kw: int
    max_per_kw: int
    limit_per_kw: int | None = None  # the operator's cap, which holds for the transaction's real size

    def capped(self, limit_per_kw: int) -> "ClosingFeerates":
        preferred, low, high = (
            min(feerate_per_kw, limit_per_kw)
            for feerate_per_kw in (self.preferred_per_kw, self.min_per_kw, self.max_per_kw)
        )
        return ClosingFeerates(preferred, low, high, limit_per_kw)


class MutualCloseState(Struct, frozen=True):
    """The state of a mutual close, from the first request until it is deeply confirmed."""

    feerates: ClosingFeerates
    local_script: bytes
    remote_script: bytes = b""
    shutdown_sent: bool = False  # once sent, again after every reconnection
    shutdown_received: bool = False  # since the last reconnection
    started: bool = False  # the negotiation, since the last reconnection
    # legacy closing_signed
    sent_fee_sat: int | None = None
    sent_range_sat: tuple[int, int] | None = None
    received_fee_sat: int | None = None
    # option_simple_close: our closing_complete that lacks its closing_sig
    offer: ClosingComplete | None = None
    # every close that both have signed, oldest first; any of them may confirm
    txs: tuple[bytes, ...] = ()
    agreed_height: int = 0  # when the first of them was signed
    raised_height: int = 0  # when we last raised the fee automatically
    # when the negotiation began, or we last asked for another fee; kept over reconnections
    began_height: int = 0
    is_ours: bool | None = None  # whether we began it; earlier releases did not store that
    skips_fee_update: bool = (
        False  # the peer will not finish the last update_fee; we sign no more commitments
    )


def reconnected(closing: MutualCloseState) -> MutualCloseState:
    """Reset the negotiation, which restarts with each connection (BOLT 2)."""
    return replace(
        closing,
        shutdown_received=False,
        started=False,
        sent_fee_sat=None,
        sent_range_sat=None,
        received_fee_sat=None,
        offer=None,
    )
