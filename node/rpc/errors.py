"""How an API call fails. The class says what the caller may do next, and `code` says why."""
# ruff: noqa: N818 - each name states the outcome

from node.errors import ErrorCode, Invalid, Refused


class ApiError(Refused):
    """The base class of failed calls. Raised as such if the node refused; `code` says why."""

    default_code: str = ErrorCode.REFUSED

    def __init__(self, message: str, *, code: str = "", status: int = 0) -> None:
        """`code` may be one that `ErrorCode` of this release lacks. `status` is HTTP's, or 0 without an answer."""
        self.code = ErrorCode.parse(code) or code or self.default_code
        self.status = status
        super().__init__(message, error_code=ErrorCode.parse(self.code) or ErrorCode.REFUSED)


class InvalidArgument(ApiError, Invalid):
    """An argument, or the name of the call, is wrong."""

    default_code = ErrorCode.INVALID_ARGUMENT


class Unauthorized(ApiError):
    """The password is missing or wrong, or does not authorize this call."""

    default_code = ErrorCode.UNAUTHORIZED


class NotFound(ApiError):
    """The invoice, payment or channel does not exist."""

    default_code = ErrorCode.NOT_FOUND


class AlreadyExists(ApiError):
    """It was done before or is in progress. For a payment, this is not a failure."""

    default_code = ErrorCode.ALREADY_EXISTS


class Unreachable(ApiError):
    """No connection was made or no backend leads, so the call is safe to repeat; or a stream has ended."""

    default_code = "unreachable"


class OutcomeUnknown(ApiError):
    """The call may have taken effect. Look it up, or repeat it with the same idempotency `key`."""

    default_code = ErrorCode.OUTCOME_UNKNOWN


class UnexpectedAnswer(OutcomeUnknown):
    """The answer is not what this API sends."""


_BY_CODE: dict[str, type[ApiError]] = {
    ErrorCode.INVALID_ARGUMENT: InvalidArgument,
    ErrorCode.UNKNOWN_CALL: InvalidArgument,
    ErrorCode.UNAUTHORIZED: Unauthorized,
    ErrorCode.FORBIDDEN: Unauthorized,
    ErrorCode.NOT_FOUND: NotFound,
    ErrorCode.CHANNEL_NOT_FOUND: NotFound,
    ErrorCode.ALREADY_EXISTS: AlreadyExists,
    ErrorCode.ALREADY_PAID: AlreadyExists,
    ErrorCode.PAYMENT_IN_FLIGHT: AlreadyExists,
    ErrorCode.NOT_LEADER: Unreachable,
    ErrorCode.STARTING: Unreachable,
    ErrorCode.OUTCOME_UNKNOWN: OutcomeUnknown,
    ErrorCode.DATABASE_UNAVAILABLE: OutcomeUnknown,
    ErrorCode.STOPPING: OutcomeUnknown,
    ErrorCode.INTERNAL_ERROR: OutcomeUnknown,
}
_BY_STATUS: dict[int, type[ApiError]] = {
    401: Unauthorized,
    403: Unauthorized,
    404: NotFound,
    409: AlreadyExists,
}


def refusal(message: str, code: str, status: int = 0) -> ApiError:
    """The exception for an error response. The HTTP status decides if the code is unknown or missing."""
    by_status = OutcomeUnknown if status >= 500 else _BY_STATUS.get(status, ApiError)
    return _BY_CODE.get(code, by_status)(message, code=code, status=status)
