"""The errors of LND's API, with gRPC status codes, which REST clients get too."""

from enum import IntEnum

MAX_NAME_LENGTH = 100  # of a client's field name in an error


class GrpcCode(IntEnum):
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    UNAUTHENTICATED = 16


class LndError(Exception):
    """An error response. Some clients compare the texts, so those are LND's own."""

    def __init__(self, code: GrpcCode, text: str, error_code: str = "") -> None:
        """`error_code`: the node's `ErrorCode`, where the node has refused."""
        super().__init__(text)
        self.code = code
        self.text = text
        self.error_code = error_code


class NodeRefusedError(LndError):
    """An error from our node. Unless a handler translates it, the client gets it as `request_error`."""


def request_error(text: str) -> LndError:
    """The request was refused and nothing was begun. LND gives nearly all its refusals no code of their own."""
    return LndError(GrpcCode.UNKNOWN, text)


def invalid(text: str) -> LndError:
    """The request cannot be decoded."""
    return LndError(GrpcCode.INVALID_ARGUMENT, text)


def unsupported(field: str, reason: str = "") -> LndError:
    """LND would honour this field, and we cannot."""
    return LndError(
        GrpcCode.UNIMPLEMENTED, f"{field}: {reason or 'not supported by this node'}; leave it out"
    )


def unknown_field(field: str) -> LndError:
    return invalid(f"{field[:MAX_NAME_LENGTH]}: this call has no such field in LND 0.21; leave it out")
