"""Asks the other backends who leads while a call waits, since a frozen or vanished leader closes no connection."""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from node.rpc.errors import ApiError
from node.rpc.failover import ApiEndpoints
from node.rpc.protocol import ApiEndpoint, Arguments

INTERVAL_S = 0.3
ANSWER_S = 0.5
STANDBY_ANSWER_S = 3.0  # of an address that has passed calls on to this same leader


class _Role(NamedTuple):
    leads: bool
    epoch: int  # 0 from a standby, and from a backend of 0.5.0


class LeaderWatch:
    """One thread for all calls and streams of a client. It runs only while there are any."""

    def __init__(
        self, endpoints: ApiEndpoints, call: Callable[[ApiEndpoint, str, Arguments, float], Any]
    ) -> None:
        self._endpoints = endpoints
        self._call = call
        self._lock = threading.RLock()  # the collector may close a stream at any line
        self._waiting: dict[Callable[[], None], int] = {}
        self._has_served: dict[int, _Role] = {}  # by address, the other leader beside which it has answered
        self._thread: threading.Thread | None = None

    @contextmanager
    def waiting(self, index: int, abort: Callable[[], None]) -> Iterator[None]:
        """Around a call to this address. Another thread calls `abort` once that backend has been replaced."""
        with self._lock:
            self._waiting[abort] = index
            if len(self._endpoints.all) > 1 and not (self._thread and self._thread.is_alive()):
                self._thread = threading.Thread(target=self._run, name="leader watch", daemon=True)
                self._thread.start()
        try:
            yield
        finally:
            with self._lock:
                self._waiting.pop(abort, None)

    def _run(self) -> None:
        while True:
            with self._lock:
                if not (before := self._waiting.copy()):
                    self._thread = None
                    return
            time.sleep(INTERVAL_S)
            for index in {index for abort, index in before.items() if abort in self._waiting}:
                if (leader := self._successor_of(index)) is not None:
                    self._endpoints.first = leader
                    self._abort(index)

    def _abort(self, index: int) -> None:
        with self._lock:
            for abort, at in self._waiting.copy().items():
                if at == index and self._waiting.pop(abort, None) is not None:
                    abort()

    def _successor_of(self, index: int) -> int | None:
        """Another address that leads, if this one is silent or still claims an earlier epoch."""
        for other in range(len(self._endpoints.all)):
            if other != index and (theirs := self._role(other, ANSWER_S)) and theirs.leads:
                ours = self._role(
                    index, STANDBY_ANSWER_S if self._has_served.get(index) == theirs else ANSWER_S
                )
                if ours is None or (ours.leads and ours.epoch < theirs.epoch):
                    return other
                self._has_served[index] = theirs
        return None

    def _role(self, index: int, answer_s: float) -> _Role | None:
        """None without an answer."""
        try:
            answer = self._call(self._endpoints.all[index], "role", {}, answer_s)
        except ApiError as error:
            return _Role(False, 0) if error.status else None
        fields = answer if isinstance(answer, dict) else {}
        epoch = fields.get("epoch")
        return _Role(fields.get("role") == "leader", epoch if isinstance(epoch, int) else 0)
