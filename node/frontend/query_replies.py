"""Sends replies to gossip queries round-robin, a slice at a time, so that no query blocks the others.

A query of a few bytes may ask for the whole graph. So peers with channels are served first, peers without get
only a share of the time, and the queue is bounded over all peers together.
"""

import asyncio
from collections import deque
from collections.abc import Iterator
from typing import Protocol

from node.frontend.admission import GossipReplyLimiter
from node.runtime.runtime import Runtime

SLICE_BYTES = 64 * 1024  # built and encrypted at once: about a millisecond
SLICE_S = 0.002  # time limit for building a slice
MAX_QUEUED = 20  # queries of one peer; honest ones send one at a time, and a filter
MAX_WAITING = 2_000  # queries of all peers: up to 64 KiB each, so 128 MB at most
MAX_WAITING_FOR_STRANGERS = 1_500  # the rest is kept for peers with channels
STRANGERS_PAUSE = 2.0  # pause after a stranger's slice, as a multiple of its duration


class QueryingPeer(Protocol):
    """A connection that waits for replies to its gossip queries."""

    node_id: bytes
    is_stranger: bool
    starved: bool

    @property
    def writable(self) -> bool: ...

    def write(self, messages: list[bytes]) -> None:
        """Encrypt and hand to the socket now."""
        ...


class QueryReplyQueue:
    """The unsent replies of all peers."""

    def __init__(self, runtime: Runtime, budget: GossipReplyLimiter) -> None:
        self._runtime = runtime
        self._budget = budget
        self._due: dict[QueryingPeer, deque[Iterator[bytes]]] = {}
        self._turns: tuple[deque[QueryingPeer], deque[QueryingPeer]] = (
            deque(),
            deque(),
        )  # known peers, strangers
        self._is_running = False
        self.waiting = 0

    def add(self, asker: QueryingPeer, messages: Iterator[bytes]) -> bool:
        """Queue these replies; False if that exceeds the limit. An empty message means: continue later."""
        queue = self._due.get(asker)
        if queue is None:
            queue = self._due[asker] = deque()
        is_full = self.waiting >= MAX_WAITING or (
            asker.is_stranger and self.waiting >= MAX_WAITING_FOR_STRANGERS
        )
        if len(queue) >= MAX_QUEUED or is_full:
            return False
        queue.append(messages)
        self.waiting += 1
        if len(queue) == 1:
            self.resume(asker)
        return True

    def resume(self, asker: QueryingPeer) -> None:
        """Continue with this peer: its socket is writable again, or its budget has grown."""
        if asker not in self._due:
            return
        turns = self._turns[asker.is_stranger]
        if asker not in turns:
            turns.append(asker)
        if not self._is_running:
            self._is_running = True
            asyncio.get_running_loop().call_soon(self._turn)

    def forget(self, asker: QueryingPeer) -> None:
        """Drop the replies of a peer that has disconnected."""
        self.waiting -= len(self._due.pop(asker, ()))

    def _turn(self) -> None:
        """Send one slice, then yield to the event loop."""
        known, strangers = self._turns
        start_s = self._runtime.monotonic()
        while known or strangers:
            asker = (known or strangers).popleft()
            if self._serve(asker, start_s):
                break
        spent_s = self._runtime.monotonic() - start_s
        if not (known or strangers):
            self._is_running = False
        elif known:
            asyncio.get_running_loop().call_soon(self._turn)
        else:
            asyncio.get_running_loop().call_later(STRANGERS_PAUSE * spent_s, self._turn)

    def _serve(self, asker: QueryingPeer, start_s: float) -> bool:
        """Send the peer one slice. False if it cannot take one now; `resume` then schedules it again."""
        queue = self._due.get(asker)
        if queue is None or not asker.writable:
            return False
        asker.starved = not self._budget.allows(asker.node_id, start_s)
        if asker.starved:
            return False
        slice_ = self._slice(queue, start_s)
        self._budget.spend(asker.node_id, sum(map(len, slice_)), start_s)
        if queue:
            self._turns[asker.is_stranger].append(asker)
        else:
            del self._due[asker]
        asker.write(slice_)
        return True

    def _slice(self, queue: deque[Iterator[bytes]], start_s: float) -> list[bytes]:
        slice_: list[bytes] = []
        size = 0
        for message in queue[0]:
            if message:
                slice_.append(message)
                size += len(message)
            if size >= SLICE_BYTES or (not message and self._runtime.monotonic() - start_s > SLICE_S):
                return slice_
        queue.popleft()
        self.waiting -= 1
        return slice_
