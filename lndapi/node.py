"""The context that each handler gets: the node's API and events, the bakery, and the caller's permissions."""

import time
from collections.abc import AsyncGenerator
from functools import partial
from typing import NamedTuple

from lndapi.backend import BackendClient
from lndapi.bakery import MacaroonBakery
from lndapi.events import EventFanout
from lndapi.permissions import ROLES
from node.schema.api import AsyncApi

SAT = 1_000  # msat
NS = 1_000_000_000

__all__ = ["NS", "SAT", "HandlerContext", "now_s", "short_channel_id"]


class HandlerContext(NamedTuple):
    ask: BackendClient
    news: EventFanout
    bakery: MacaroonBakery | None = None
    client_host: str = ""  # the address that this call came from
    held: frozenset[str] = ROLES["admin"]  # the permissions of its macaroon

    @property
    def api(self) -> AsyncApi:
        """The calls of the node's own API. They raise LndError."""
        return AsyncApi(self.ask, self._lines)

    def within(self, answer_s: float) -> AsyncApi:
        """As `api`, with another timeout."""
        return AsyncApi(partial(self.ask, answer_s=answer_s))

    def _lines(self, name: str, **arguments: object) -> AsyncGenerator[object]:
        return self.ask.lines(name, **arguments)

    def may(self, permission: str) -> bool:
        return permission in self.held


def now_s() -> float:
    return time.time()


def short_channel_id(text: str | None) -> int:
    """BLOCKxTXxOUTPUT as one number; 0 where there is none yet."""
    if not text:
        return 0
    block, transaction, output = map(int, text.split("x"))
    return block << 40 | transaction << 16 | output
