"""Log output that never blocks: a full disk, a closed pipe or a stuck reader only loses lines."""

import atexit
import os
import select
import sys
import threading
from collections import deque
from collections.abc import MutableMapping
from typing import Any, TextIO

from node.inputs.text import printable

MAX_WAITING_BYTES = 1 << 20
EXIT_WAIT_S = 1.0


class LogSink:
    """Writes at once while the stream takes it, so that a crash loses nothing; otherwise from a thread."""

    def __init__(self, stream: TextIO | None) -> None:
        self._stream = stream  # None: the process was started with it closed
        self._lock = threading.RLock()
        self._waiting: deque[tuple[bytes, int]] = deque()  # each with the number of lines lost if it fails
        self._waiting_bytes = 0
        self._thread: threading.Thread | None = None
        self._is_mid_line = False
        self._lost = self._noted = 0  # lines, and how many of them the next line reports
        if self._is_own():
            atexit.register(self._finish)

    def write(self, line: str) -> None:
        data = line.encode(errors="backslashreplace")
        with self._lock:
            lines, self._lost, self._noted = self._noted + 1, self._lost - self._noted, 0
            if not self._is_own():
                self._pass_on(line, lines)
            elif self._waiting_bytes + len(data) > MAX_WAITING_BYTES:
                self._lost += lines
            elif rest := data if self._thread else self._send(data, lines, wait_ms=0):
                self._waiting.append((rest, lines))
                self._waiting_bytes += len(rest)
                if self._thread is None:
                    self._thread = threading.Thread(target=self._drain, name="log", daemon=True)
                    self._thread.start()

    def flush(self) -> None:
        """Loggers call it; nothing is buffered that could be written without waiting."""

    def note_losses(
        self, _logger: Any, _method: str, event: MutableMapping[str, Any]
    ) -> MutableMapping[str, Any]:
        """A structlog processor: the first line after a gap says how many are missing."""
        if self._lost:
            event["lines_lost"] = self._noted = self._lost
        return event

    def _is_own(self) -> bool:
        return self._stream is not None and self._stream in (sys.__stdout__, sys.__stderr__)

    def _pass_on(self, line: str, lines: int) -> None:
        """Write to a replacement for stderr, such as a live view."""
        try:
            if self._stream is not None:
                self._stream.write(line)
                self._stream.flush()
        except (OSError, ValueError):
            self._lost += lines

    def _send(self, data: bytes, lines: int, wait_ms: int | None) -> bytes:
        """Returns what the stream would not take in time."""
        assert self._stream is not None
        size = len(data)
        try:
            handle, ready = self._stream.fileno(), select.poll()
            ready.register(handle, select.POLLOUT)
            while data and ready.poll(wait_ms):  # a pipe that is ready takes PIPE_BUF bytes without blocking
                if self._is_mid_line:
                    self._is_mid_line = not os.write(handle, b"\n")
                else:
                    data = data[os.write(handle, data[: select.PIPE_BUF]) :]
        except BlockingIOError:  # another process made it non-blocking
            return data
        except (OSError, ValueError):
            with self._lock:
                self._lost += lines
                self._is_mid_line |= len(data) < size
            return b""
        return data

    def _drain(self) -> None:
        while True:
            with self._lock:
                if not self._waiting:
                    self._thread = None
                    return
                data, lines = self._waiting.popleft()
                self._waiting_bytes -= len(data)
            while data:
                data = self._send(data, lines, wait_ms=None)

    def _finish(self) -> None:
        if (thread := self._thread) is not None:
            thread.join(EXIT_WAIT_S)


def escape_controls(_logger: Any, _method: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
    """A structlog processor for the text format, which unlike JSON writes control characters as they are."""
    for key, value in event.items():
        if isinstance(value, str):
            lines = value.split("\n") if key == "exception" else [value]
            event[key] = "\n".join(map(printable, lines))
    return event
