"""Runs rate-limited BOLT 8 handshakes in a worker thread, in the backend or a frontend with the node key.

The link has no call for a bare ECDH. A frontend passes whole acts, and gets back whole acts, the peer's id
and the transport keys. Nothing is derived from an act before its MAC is verified.
"""

import asyncio
from collections import deque
from functools import partial

from node.peer.handshake import HandshakeFailed, HandshakeInitiator, HandshakeResponder, HandshakeResult
from node.runtime.runtime import Runtime

MAX_WAITING = 256  # acts queued for the worker; bounded, since anybody can send them
BATCH = 32  # acts handed to the thread at once: a hand-over costs as much as an act's cryptography
MAX_ASKERS = 64  # frontends tracked: the most that there can be

Handshake = HandshakeResponder | HandshakeInitiator


class _HandshakeRate:
    """A token bucket with a burst of one second."""

    def __init__(self, per_s: float, now_s: float) -> None:
        self._left = per_s
        self._refilled_s = now_s

    def take(self, per_s: float, now_s: float) -> bool:
        self._left = min(max(per_s, 1.0), self._left + (now_s - self._refilled_s) * per_s)
        self._refilled_s = now_s
        if self._left < 1:
            return False
        self._left -= 1
        return True


class HandshakeWorker:
    def __init__(self, runtime: Runtime, node_secret: bytes, per_s: int, *, elsewhere: bool = False) -> None:
        """`elsewhere`: frontends that have the node key may run handshakes too."""
        self._runtime = runtime
        self._secret = node_secret
        self._common_per_s, self._own_per_s = per_s - per_s // 2, per_s // 2
        self.elsewhere = elsewhere
        self._common = _HandshakeRate(self._common_per_s, runtime.monotonic())
        self._own: dict[str, _HandshakeRate] = {}  # by frontend
        self._waiting = 0
        self._queue: deque[tuple[Handshake, bytes, asyncio.Future[bytes]]] = deque()
        self._is_running = False
        self.refused = 0
        self.resting = False  # the backend is stopping, so new peers would only be disconnected

    @property
    def waiting(self) -> int:
        """The number of acts in the worker's queue."""
        return self._waiting

    def responder(self, frontend: str = "") -> HandshakeResponder:
        """Raises HandshakeFailed("busy") if inbound handshakes exceed the rate limit."""
        if self.resting or not self._may_have_one(frontend):
            self.refused += not self.resting
            raise HandshakeFailed(1, "busy")
        return HandshakeResponder(self._secret, self._runtime.entropy(32))  # bolt8.handshake.ephemeral

    def initiator(self, node_id: bytes) -> HandshakeInitiator:
        return HandshakeInitiator(
            self._secret, self._runtime.entropy(32), node_id
        )  # bolt8.handshake.ephemeral

    async def act(self, handshake: Handshake, act: bytes) -> tuple[bytes, HandshakeResult | None]:
        """The next act and, once the handshake is through, its result. Raises HandshakeFailed."""
        if self._waiting >= MAX_WAITING:
            self.refused += 1
            raise HandshakeFailed(1, "busy")
        done: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._queue.append((handshake, act, done))
        if not self._is_running:
            self._is_running = True
            self._runtime.spawn(self._run(), "handshakes")
        self._waiting += 1
        try:
            reply = await done
        finally:
            self._waiting -= 1
        return reply, handshake.result

    async def _run(self) -> None:
        """Process the queue. The acts that arrive during one batch make up the next."""
        try:
            while self._queue:
                batch = [self._queue.popleft() for _ in range(min(BATCH, len(self._queue)))]
                acts = [(handshake, act) for handshake, act, _ in batch]
                replies = await self._runtime.run_blocking("handshake", partial(_receive_all, acts))
                for (_, _, done), reply in zip(batch, replies, strict=True):
                    if done.cancelled():
                        continue
                    if isinstance(reply, HandshakeFailed):
                        done.set_exception(reply)
                    else:
                        done.set_result(reply)
        finally:
            self._is_running = False

    def _may_have_one(self, frontend: str) -> bool:
        """Rate-limit inbound handshakes: half of the rate is shared by all frontends, and half divided equally.

        security: a compromised frontend that floods us with handshakes must not lock out the peers of the
        others.
        """
        now_s = self._runtime.monotonic()
        own = self._own.get(frontend)
        if own is None:
            if len(self._own) >= MAX_ASKERS:
                del self._own[next(iter(self._own))]
            own = self._own[frontend] = _HandshakeRate(self._own_per_s / (len(self._own) + 1), now_s)
        return own.take(self._own_per_s / len(self._own), now_s) or self._common.take(
            self._common_per_s, now_s
        )


def _receive_all(acts: list[tuple[Handshake, bytes]]) -> list[bytes | HandshakeFailed]:
    replies: list[bytes | HandshakeFailed] = []
    for handshake, act in acts:
        try:
            replies.append(handshake.receive(act))
        except HandshakeFailed as error:
            replies.append(error)
    return replies
