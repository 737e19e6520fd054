"""LND's pagination: entries after or before an index, always in order of creation."""

from collections.abc import Awaitable, Callable
from typing import NamedTuple, TypeVar

from lndapi.errors import request_error

DEFAULT_LISTED = 100  # as in LND
MAX_ANSWER = 10_000  # entries; a client that asks for more goes on from the answer's last index
MAX_LISTED = 1_000  # entries read from the node at once
US = 1_000_000  # the numbers of the node's entries are microseconds since 1970
MAX_INDEX = 1 << 60  # beyond all of them; clients send up to 2^64 - 1 for "the newest"

T = TypeVar("T")
Entry = TypeVar("Entry")


class SecondsRange(NamedTuple):
    """Whole seconds, both included; 0: no limit."""

    since_s: int
    until_s: int

    @classmethod
    def of(cls, since_s: int, until_s: int) -> "SecondsRange":
        """Raises LndError."""
        if since_s >= until_s > 0:
            raise request_error(f"start date({since_s}) must be before end date({until_s})")
        return cls(since_s, until_s)

    @property
    def after(self) -> int:
        """An entry's number is the time when it was stored, so the node's index finds a span."""
        return min(max(0, self.since_s * US - 1), MAX_INDEX)

    @property
    def before(self) -> int:
        return min((self.until_s + 1) * US, MAX_INDEX) if self.until_s else MAX_INDEX


ALWAYS = SecondsRange(0, 0)


async def listed(
    read: Callable[..., Awaitable[list[Entry]]],
    key: Callable[[Entry], int],
    index: int,
    count: int,
    shown: Callable[[Entry], T | None],
    *,
    newest: bool,
    span: SecondsRange = ALWAYS,
) -> list[T]:
    """At most `count` whose `key` is above `index`, or the newest ones below it. `shown` leaves one out with None."""
    most, found, index = min(count or DEFAULT_LISTED, MAX_ANSWER), list[T](), min(index, MAX_INDEX)
    size = min(most, MAX_LISTED)
    index = min(index or MAX_INDEX, span.before) if newest else max(index, span.after)
    until = {"before": span.before} if span.until_s else {}
    while len(found) < most:
        page = await read(**({"before": index} if newest else {"after": index, **until}), count=size)
        page = [view for view in page if key(view) > span.after]
        for view in page:
            if len(found) < most and (entry := shown(view)) is not None:
                found.append(entry)
        if len(page) < size:
            break
        index, size = key(page[-1]), min(4 * size, MAX_LISTED)
    return found[::-1] if newest else found
