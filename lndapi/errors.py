"""What clients are told when a call fails: gRPC's codes, which REST's clients read too."""

from enum import IntEnum


class Code(IntEnum):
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


class Failed(Exception):  # noqa: N818 - the answer to a client, not a fault of ours
    """The answer to a call that can't be carried out. Some clients compare texts: those are LND's own."""

    def __init__(self, code: Code, text: str, error_code: str = "") -> None:
        """`error_code`: the node's `ErrorCode`, where the node has refused."""
        super().__init__(text)
        self.code = code
        self.text = text
        self.error_code = error_code


def wrong(text: str) -> Failed:
    """What was asked makes no sense; nothing was begun."""
    return Failed(Code.INVALID_ARGUMENT, text)
