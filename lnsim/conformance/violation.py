"""The two sides of a checked channel, and the error for a rule that one of them breaks."""

US, PEER = 0, 1


class BoltViolation(Exception):  # noqa: N818 - a finding, not a fault of ours
    """A broken rule, in the BOLT's wording where it has one."""


def require(holds: bool, broken: str) -> None:
    """Raises BoltViolation unless the condition holds."""
    if not holds:
        raise BoltViolation(broken)
