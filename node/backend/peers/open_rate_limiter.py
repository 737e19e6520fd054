"""Rate-limits open_channel from peers without channels: each costs us ten payments' work."""

import asyncio
from collections.abc import Callable

from node.backend.channels.pending_open_limiter import site
from node.backend.link.session import Session
from node.runtime.runtime import Runtime
from node.runtime.token_bucket import TokenBucket

PER_S = 10.0  # a tenth of a core at most, and far more than any node is asked for
AT_ONCE = 10  # after a quiet second
ONE_OPEN_AT_A_TIME = "one channel at a time: there are many who want one"

Work = Callable[[], None]


class OpenRateLimiter:
    """Queues at most one open_channel per session, and serves the subnets round-robin."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._bucket = TokenBucket(AT_ONCE, runtime.monotonic())
        # by subnet, since node ids are free and addresses are not; the next to be served is first
        self._waiting: dict[str, dict[Session, Work]] = {}
        self._goes_on = False

    def __contains__(self, session: Session) -> bool:
        return bool(self._waiting) and session in self._waiting.get(site(session.address), ())

    def has_turn(self) -> bool:
        """Take a token if an open can be handled at once."""
        return not self._waiting and self._takes_turn()

    def wait(self, session: Session, work: Work) -> None:
        """Queue `work` for a session that has nothing queued."""
        if not self._goes_on:
            self._goes_on = True
            self._runtime.spawn(self._go_on(), "offers")
        self._waiting.setdefault(site(session.address), {})[session] = work

    def forget(self, session: Session) -> None:
        """Drop the queued work of an ended session."""
        if session in self:
            offers = self._waiting[site(session.address)]
            del offers[session]
            if not offers:
                del self._waiting[site(session.address)]

    def _takes_turn(self) -> bool:
        has = self._bucket.refill(self._runtime.monotonic(), PER_S, AT_ONCE) >= 1
        self._bucket.level -= has
        return has

    async def _go_on(self) -> None:
        """Serve the subnets round-robin."""
        while self._waiting:
            await asyncio.sleep(1 / PER_S)
            while self._waiting and self._takes_turn():
                where = next(iter(self._waiting))
                offers = self._waiting.pop(where)
                work = offers.pop(next(iter(offers)))
                if offers:
                    self._waiting[where] = offers
                work()
        self._goes_on = False
