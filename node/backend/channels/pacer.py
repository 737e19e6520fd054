"""Holds back the signatures of a busy channel, so that more updates share them (`node.channel.pacing`).

Only a channel that has just signed many times is likely to have more to sign in a moment; any other signs at once.
"""

import asyncio
from collections.abc import Callable

from node.channel.model import Channel
from node.channel.pacing import signing_delay_s

# A leaky bucket of signatures. Two seconds after its last one, no channel is busy.
BUSY_SIGNATURES, MAX_SIGNATURES, FORGOTTEN_PER_S = 16, 20, 4.0
MIN_WAIT_S = 0.001  # timers are no finer


class SigningPacer:
    """Decides when one channel signs. Mutable."""

    __slots__ = ("_counted_s", "_held_s", "_signatures", "_timer")

    def __init__(self) -> None:
        self._signatures = 0.0
        self._counted_s = 0.0
        self._held_s: float | None = None  # since when
        self._timer: asyncio.TimerHandle | None = None

    @property
    def timer(self) -> asyncio.TimerHandle | None:
        """The pending timer that calls `ask_again`."""
        return self._timer

    def holds(self, channel: Channel, now_s: float, ask_again: Callable[[], None]) -> bool:
        """Whether to delay signing, at most until `ask_again` is called. If not, count a signature."""
        if self._timer is not None:
            self._timer.cancel()
        signatures = max(0.0, self._signatures - (now_s - self._counted_s) * FORGOTTEN_PER_S)
        if signatures >= BUSY_SIGNATURES:
            since_s = now_s if self._held_s is None else self._held_s
            if (wait_s := since_s + signing_delay_s(channel) - now_s) > MIN_WAIT_S:
                self._held_s, self._timer = since_s, asyncio.get_running_loop().call_later(wait_s, ask_again)
                return True
        if now_s > self._counted_s:  # those of one instant count once: they show no steady flow
            self._signatures, self._counted_s = min(signatures + 1, MAX_SIGNATURES), now_s
        self._held_s = self._timer = None
        return False
