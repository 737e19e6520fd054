"""The states in the client's results. Each is also the string that the HTTP API sends, and prints as that."""

from enum import StrEnum, auto
from typing import Self


class _State(StrEnum):
    __repr__ = str.__repr__

    @classmethod
    def _missing_(cls, value: object) -> Self | None:
        """A state of a later release is no error: it equals its string, and no member."""
        if not isinstance(value, str):
            return None
        state = str.__new__(cls, value)
        state._name_, state._value_ = value.upper(), value
        return state


class ChannelPhase(_State):
    """Where a channel is between its open and its close."""

    ACCEPT_CHANNEL = auto()
    FUNDING_TX = auto()
    FUNDING_CREATED = auto()
    FUNDING_SIGNED = auto()
    FUNDING_CONFIRMED = auto()
    NORMAL = auto()
    SHUTTING_DOWN = auto()
    NEGOTIATING = auto()
    CLOSING = auto()
    FORCE_CLOSED = auto()
    DATA_LOSS = auto()
    CLOSED = auto()
    FORGOTTEN = auto()


class ChannelLink(_State):
    """A channel's connection with its peer. `syncing` waits for `channel_reestablish`."""

    OFFLINE = auto()
    HELD = auto()
    SYNCING = auto()
    ONLINE = auto()


class InvoiceState(_State):
    """`stranded`: the preimage is released, and on-chain claims are pending."""

    OPEN = auto()
    HELD = auto()
    SETTLED = auto()
    CANCELLED = auto()
    EXPIRED = auto()
    STRANDED = auto()


class HtlcState(_State):
    """Of an HTLC that pays an invoice."""

    ACCEPTED = auto()
    SETTLED = auto()
    FAILED = auto()


class PaymentStatus(_State):
    """Of a payment or a forward."""

    RUNNING = auto()
    SETTLED = auto()
    FAILED = auto()


class OfferState(_State):
    """Of one of the node's offers."""

    ACTIVE = auto()
    DISABLED = auto()
    EXPIRED = auto()


class RefundState(_State):
    """Of one of the node's refunds."""

    OPEN = auto()
    PAYING = auto()
    PAID = auto()
    DISABLED = auto()
    EXPIRED = auto()


class OrderState(_State):
    """Of an LSP order. `opened`: funded, and not paid for yet."""

    WAITING = auto()
    EXPIRED = auto()
    OPENED = auto()
    PAID = auto()
    FAILED = auto()
