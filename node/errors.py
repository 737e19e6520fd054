"""The node's exception classes, and the machine-readable codes of API errors and payment failures."""

from enum import StrEnum
from typing import Self


class ErrorCode(StrEnum):
    """The `code` of an API error and the `failure_code` of a payment. Codes are added, never renamed or removed."""

    description: str

    def __new__(cls, value: str, description: str = "") -> Self:
        member = str.__new__(cls, value)
        member._value_, member.description = value, description
        return member

    @classmethod
    def parse(cls, value: object) -> "ErrorCode | None":
        """None where another release has sent no code, or one that this release lacks."""
        return next((code for code in cls if code == value), None)

    # API errors: any call
    REFUSED = "refused", "The call was refused for a reason that has no code of its own. Read the message."
    INVALID_ARGUMENT = "invalid_argument", "An argument is missing, malformed or out of range."
    UNAUTHORIZED = "unauthorized", "The password is missing or wrong."
    FORBIDDEN = "forbidden", "The password does not authorize this call."
    UNKNOWN_CALL = "unknown_call", "The API has no call of this name."
    NOT_FOUND = "not_found", "The invoice, payment, HTLC or graph entry does not exist."
    ALREADY_EXISTS = "already_exists", "What the call would create or start exists already."
    LIMIT_REACHED = "limit_reached", "A capacity limit of the node is reached. Retry later."
    KEY_REUSED = "key_reused", "The idempotency key was used for a different request."
    OUTCOME_UNKNOWN = "outcome_unknown", "The request may have taken effect. Look it up before you repeat it."
    MISCONFIGURED = "misconfigured", "A configuration value does not fit the node's state or environment."
    DATABASE_UNAVAILABLE = "database_unavailable", "The database does not answer. Retry later."
    STOPPING = "stopping", "The backend is stopping. What the call started continues after the restart."
    STARTING = (
        "starting",
        "The backend is waiting for bitcoind before it starts. Nothing was done; retry later.",
    )
    NOT_LEADER = "not_leader", "This backend stands by and reaches no leader. Nothing was done; ask another."
    SETTINGS_CHANGED = "settings_changed", "The settings have changed since `if_version`. Nothing was stored."
    INTERNAL_ERROR = "internal_error", "A bug in the node. The call may have taken effect; see the log."

    # errors of the join endpoint
    TOKEN_INVALID = "token_invalid", "This node did not issue the join token, or issued it for another role."
    TOKEN_USED = "token_used", "The join token was used already."
    TOKEN_EXPIRED = "token_expired", "The join token has expired."
    RATE_LIMITED = "rate_limited", "Too many joins from this address have failed. Retry later."
    NAME_TAKEN = "name_taken", "Another member has this name."
    MEMBER_REMOVED = "member_removed", "The certificate is that of a removed member, or was replaced."

    # API errors: peers and channels
    PEER_NOT_CONNECTED = "peer_not_connected", "The call needs a connection to the peer."
    CHANNEL_NOT_FOUND = "channel_not_found", "The node has no such channel, or it is fully resolved."
    CHANNEL_UNAVAILABLE = "channel_unavailable", "The channel cannot carry a payment now."
    CHANNEL_CLOSED = "channel_closed", "The channel was force-closed already."

    # API errors: invoices and payments
    INVOICE_EXPIRED = "invoice_expired", "The invoice expired, and this node has not paid it."
    INVOICE_NOT_HELD = "invoice_not_held", "The invoice has no accepted HTLCs to settle."
    HOLD_EXPIRED = "hold_expired", "The accepted HTLCs are too close to their expiry to be settled."
    NOT_ENFORCEABLE = (
        "not_enforceable",
        "The HTLCs could not be claimed on chain now. They stay held, and the message has the remedy.",
    )
    INVOICE_SETTLED = "invoice_settled", "The invoice's preimage was released, so it cannot be cancelled."
    ALREADY_PAID = "already_paid", "A payment with this hash succeeded. This is not a failure."
    PAYMENT_IN_FLIGHT = "payment_in_flight", "A payment with this hash is in flight. This is not a failure."
    ALLOWANCE_EXCEEDED = "allowance_exceeded", "The payment exceeds the spending limit of this password."
    OFFER_EXPIRED = "offer_expired", "The BOLT 12 offer or refund has expired."
    REFUND_NOT_OPEN = (
        "refund_not_open",
        "The invoice is for a refund that is paid, being paid, disabled or expired. This invoice was not paid.",
    )
    NO_INVOICE = "no_invoice", "The offer's issuer was unreachable or did not answer. Nothing was paid."
    INVOICE_REFUSED = "invoice_refused", "The other node answered with a BOLT 12 `invoice_error`."
    INVOICE_MISMATCH = "invoice_mismatch", "The invoice was invalid or not as requested. Nothing was paid."

    # payment failures; the first two are API errors too
    NO_ROUTE = "no_route", "No route was found within the limits for fee, CLTV and MPP parts."
    INSUFFICIENT_BALANCE = "insufficient_balance", "The node's usable channels cannot carry the amount."
    TIMEOUT = "timeout", "The payment's timeout passed, and every HTLC of it has failed."
    INCORRECT_PAYMENT_DETAILS = (
        "incorrect_payment_details",
        "The payee does not know the payment hash, or rejects the secret, amount or CLTV expiry.",
    )
    PAYEE_REJECTED = "payee_rejected", "The payee failed the payment with another BOLT 4 failure."
    ROUTE_FAILED = "route_failed", "A channel or node of the route given to `sendtoroute` failed the HTLC."
    CANCELLED = "cancelled", "`cancelpayment` stopped the payment, and every HTLC of it has failed."
    PAYMENT_ERROR = "payment_error", "The payment failed for another reason, such as too many attempts."


class MalformedMessage(Exception):  # noqa: N818 - a fact about bytes, not a fault of ours
    """Bytes that are no valid message: answered with a warning, and the session ends."""


class PeerFault(Exception):  # noqa: N818 - names who is at fault
    """A well-formed message that the protocol forbids here: it gets a warning, and the session or the open ends."""


class FatalPeerFault(PeerFault):
    """A violation for which the BOLTs leave no choice but to fail the channel."""


class Refused(Exception):  # noqa: N818 - the answer to our own command
    """Our own command cannot be carried out; nothing has changed. The message is for people, `error_code` for programs."""

    error_code = ErrorCode.REFUSED

    def __init__(self, *args: object, error_code: ErrorCode | None = None) -> None:
        super().__init__(*args)
        if error_code is not None:
            self.error_code = error_code


class Invalid(Refused):
    """An argument is wrong whatever the node's state; the text begins with the field."""

    error_code = ErrorCode.INVALID_ARGUMENT


class DoesNotExist(Refused):
    """The object that a command names does not exist."""

    error_code = ErrorCode.NOT_FOUND


class AlreadyDone(Refused):
    """The command was done before, is in progress, or may have been done. This is not a failure."""

    error_code = ErrorCode.ALREADY_EXISTS


class Misconfigured(Refused):
    """A configuration field does not match the host or the stored state. The text begins with the field."""

    error_code = ErrorCode.MISCONFIGURED


class FatalError(Refused):
    """The process cannot continue, but may succeed after a restart."""

    error_code = ErrorCode.STOPPING
