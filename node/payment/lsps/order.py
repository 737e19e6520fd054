"""A client's order for an LSP channel. This is a stored format: new fields come last, with a default."""

from enum import Enum

from msgspec import Struct

from node.crypto.hashes import sha256
from node.payment.lsps.lsps1 import CreateOrder
from node.payment.lsps.lsps2 import OpeningFeeParams
from node.wire.ids import ChannelId, NodeId


class ChannelOrderState(Enum):
    WAITING = "waiting"  # for a payment; there is no channel
    OPENED = "opened"  # its channel is funded, and the fee is not ours yet
    PAID = "paid"
    FAILED = "failed"  # a channel that it has is closed


class JitOrderParams(Struct, frozen=True, tag="lsps2"):
    quote: OpeningFeeParams
    payment_msat: int | None  # None: any amount, in one part
    cltv_delta: int


class PrepaidOrderParams(Struct, frozen=True, tag="lsps1"):
    asked: CreateOrder
    fee_sat: int
    preimage: bytes  # of its hold invoice
    bolt11: str = ""

    @property
    def payment_hash(self) -> bytes:
        return sha256(self.preimage)


class ChannelOrder(Struct, frozen=True, kw_only=True):
    alias: int  # its channel gets this SCID alias, so whatever stores the channel stores whose it is
    node_id: NodeId
    terms: JitOrderParams | PrepaidOrderParams
    created_s: float
    expires_s: float
    state: ChannelOrderState = ChannelOrderState.WAITING
    channel_id: ChannelId | None = None
    funding_outpoint: str = ""
    capacity_sat: int = 0
    opened_s: float = 0.0
    paid_msat: int = 0
    failure: str = ""
    failed_height: int = 0
    is_published: bool = False  # its funding was seen in the mempool or in a block: nothing is charged before
    opening_hash: bytes = b""  # LSPS2: of the payment for which its channel was opened
    # LSPS1: the channel that is grown in place of opening one, and the position of that splice among its fundings
    splice: tuple[ChannelId, int] | None = None
    splice_label: int = 0  # tells that splice from an equal one of another order; 0 if release 0.4.0 began it

    @property
    def order_id(self) -> str:
        return f"{self.alias:016x}"

    @property
    def protocol(self) -> str:
        return "lsps2" if isinstance(self.terms, JitOrderParams) else "lsps1"

    @property
    def lifetime_blocks(self) -> int:
        params = self.terms
        return (
            params.quote.min_lifetime
            if isinstance(params, JitOrderParams)
            else params.asked.channel_expiry_blocks
        )

    @property
    def fee_msat(self) -> int | None:
        """None until the payment says how large it is."""
        params = self.terms
        if isinstance(params, PrepaidOrderParams):
            return params.fee_sat * 1_000
        return (
            (self.paid_msat or None)
            if params.payment_msat is None
            else params.quote.fee_msat(params.payment_msat)
        )

    @property
    def awaits_broadcast(self) -> bool:
        return self.state is ChannelOrderState.OPENED and not self.is_published

    @property
    def is_defaulted(self) -> bool:
        """Whether the client got its channel, and never paid."""
        return self.state is ChannelOrderState.FAILED and self.is_published

    @property
    def is_unpaid(self) -> bool:
        """Whether it has cost us a channel, and has not paid for it."""
        return self.channel_id is not None and self.state is not ChannelOrderState.PAID
