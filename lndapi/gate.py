"""Who may make which call, by the macaroon that comes with it."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager

from lndapi import macaroon
from lndapi.calls import Call
from lndapi.errors import Code, Failed
from lndapi.node import now_s
from node.runtime import logs

WRONG_MACAROON_S = 1.0  # before the next guess, and as long for each

# Subscriptions at once: consoles have some ten each. REST's server has places for 64 callers; others have to get in.
MAX_SUBSCRIPTIONS = 40

log = logs.get("gate")


class Gate:
    def __init__(self, key: bytes) -> None:
        self._key = key
        self._subscriptions = 0

    async def admit(self, call: Call, text: str, host: str) -> None:
        """`text`: the macaroon in hex. Raises Failed."""
        if not text and "" in call.opens:
            return
        try:
            data = bytes.fromhex(text)
        except ValueError:
            data = b""
        name = macaroon.opened(self._key, data, macaroon.Caller(now_s(), host))
        if name is None:
            if text:
                log.warning("wrong_macaroon", call=call.name, address=host)
                await asyncio.sleep(WRONG_MACAROON_S)
            raise Failed(Code.UNAUTHENTICATED, "verification failed: this macaroon is none of this node's")
        if name.decode() not in call.opens:
            raise Failed(Code.PERMISSION_DENIED, f"permission denied: {call.name} takes another macaroon")

    @contextmanager
    def place(self, call: Call) -> Iterator[None]:
        """For as long as it streams. Raises Failed where others would find none."""
        if not call.is_endless:
            yield
            return
        if self._subscriptions >= MAX_SUBSCRIPTIONS:
            raise Failed(
                Code.RESOURCE_EXHAUSTED, f"{MAX_SUBSCRIPTIONS} subscriptions are open; end one of them"
            )
        self._subscriptions += 1
        try:
            yield
        finally:
            self._subscriptions -= 1
