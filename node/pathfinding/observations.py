"""What the outcome of an HTLC reveals about the channels and nodes of its route, for the scorer."""

from msgspec import Struct


class ChannelDirection(Struct, frozen=True):
    short_channel_id: int
    direction: int  # 0: sent by the lesser node id


class LiquidityObservation(Struct, frozen=True):
    """A channel forwarded this amount, or lacked the liquidity for it."""

    channel: ChannelDirection
    amount_msat: int
    succeeded: bool
    held_msat: int = 0  # by earlier parts of the payment, in this channel
    parallel_msat: int = 0  # the same, in other channels between the two nodes


class SettledAmount(Struct, frozen=True):
    """The amount has moved to the other side of the channel."""

    channel: ChannelDirection
    amount_msat: int


class ChannelOutage(Struct, frozen=True):
    """A channel fails for any amount."""

    channel: ChannelDirection
    unreachable: bytes | None = None  # its far end, where the failure suggests that this node is offline


class NodeFailure(Struct, frozen=True):
    """A node returned a node-level failure."""

    node_id: bytes


class HoldTime(Struct, frozen=True):
    """How long a node kept an HTLC, beyond the time that the next node reported."""

    node_id: bytes
    hold_s: float


Lesson = LiquidityObservation | SettledAmount | ChannelOutage | NodeFailure | HoldTime
