"""Structured logging, as JSON lines or text. Keys are never logged, and peers' text only when sanitized."""

import contextlib
import json
import logging
import os
import sys
import time
from collections.abc import Iterator
from typing import Any, TextIO, cast

import structlog

from node.config.model import LogConfig
from node.errors import Refused
from node.inputs.log_sink import LogSink, escape_controls
from node.runtime.log_messages import MESSAGES

LINES_BURST, LINES_PER_S = 200.0, 10.0  # per event: 2 KB/s each, and strangers can trigger a dozen events
ALWAYS_TOLD = frozenset({"debug", "error", "exception", "critical"})


def configure(config: LogConfig, **context: str) -> None:
    """Set up logging for this process; `context` is on every line."""
    sink = _configure(config, cache=True)
    logging.lastResort = logging.StreamHandler(sink)  # warnings of asyncio and uvicorn must not block either
    logging.lastResort.setLevel(logging.WARNING)
    structlog.contextvars.bind_contextvars(**context)


@contextlib.contextmanager
def for_a_while(config: LogConfig, *first: structlog.typing.Processor) -> Iterator[None]:
    """Configure logging within the block and restore it afterwards, for a node embedded in another program.

    `first` is a processor that sees every line of the level before the others do.
    """
    was, before = structlog.is_configured(), structlog.get_config()
    _configure(config, *first, cache=False)
    try:
        yield
    finally:
        if was:
            structlog.configure(**before)
        else:
            structlog.reset_defaults()


def _configure(config: LogConfig, *first: structlog.typing.Processor, cache: bool) -> LogSink:
    """`cache`: loggers keep their configuration from first use, which is faster but cannot be undone."""
    sink = LogSink(sys.stderr)
    rendering: list[Any] = [structlog.processors.JSONRenderer()]
    if config.format == "text":
        rendering = [
            escape_controls,
            structlog.dev.ConsoleRenderer(colors=bool(sys.stderr and sys.stderr.isatty())),
        ]
    structlog.configure(
        processors=[
            *first,
            _LogRateLimiter(),
            _add_message,
            structlog.contextvars.merge_contextvars,
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            structlog.processors.format_exc_info,
            _show_bytes,
            sink.note_losses,
            *rendering,
        ],
        wrapper_class=type("AdjustableLogger", (_filtering(config.level),), {"level_name": config.level}),
        logger_factory=structlog.WriteLoggerFactory(cast("TextIO", sink)),
        cache_logger_on_first_use=cache,
    )
    return sink


def _filtering(name: str) -> type[structlog.typing.FilteringBoundLogger]:
    return structlog.make_filtering_bound_logger(logging.getLevelNamesMapping()[name.upper()])


def level() -> str | None:
    """The log level of the process; None if another program has configured its logging."""
    return getattr(structlog.get_config()["wrapper_class"], "level_name", None)


def set_level(name: str) -> None:
    """Change the level of this process, also of its cached loggers. Raises Refused."""
    if level() is None:
        raise Refused("level: the program that embeds this node configures its logging; change it there")
    logger_class = structlog.get_config()["wrapper_class"]
    logger_class.__bases__, logger_class.level_name = (_filtering(name),), name


def announce(**facts: object) -> None:
    """One JSON line on stdout: this process is ready, and here is how to reach it. Stdout is often the log too."""
    LogSink(sys.stdout).write(json.dumps({**facts, "pid": os.getpid()}) + "\n")


def _add_message(_logger: Any, _method: str, event: structlog.typing.EventDict) -> structlog.typing.EventDict:
    """A `message` given by the caller stays: `peer_in_arrears` was released with one."""
    if message := MESSAGES.get(event["event"]):
        event.setdefault("message", message)
    return event


def _show_bytes(_logger: Any, _method: str, event: structlog.typing.EventDict) -> structlog.typing.EventDict:
    """Render bytes as hex. Doing it here keeps disabled debug lines almost free."""
    for key, value in event.items():
        if isinstance(value, bytes):
            event[key] = value.hex()
    return event


class _LogRateLimiter:
    """Rate-limits the lines of each event, so that peers cannot fill the disk. Errors always pass."""

    def __init__(self) -> None:
        self._left: dict[
            str, tuple[float, float, int]
        ] = {}  # event -> lines left, as of when, and how many were left out

    def __call__(
        self, _logger: Any, method: str, event: structlog.typing.EventDict
    ) -> structlog.typing.EventDict:
        name = str(event["event"])
        now_s = time.monotonic()
        left, at_s, dropped = self._left.get(name, (LINES_BURST, now_s, 0))
        left = min(LINES_BURST, left + (now_s - at_s) * LINES_PER_S)
        if left < 1 and method not in ALWAYS_TOLD:
            self._left[name] = (left, now_s, dropped + 1)
            raise structlog.DropEvent
        self._left[name] = (left - 1, now_s, 0)
        if dropped:
            event["left_out"] = dropped
        return event


def get(name: str) -> structlog.typing.FilteringBoundLogger:
    """A logger that names its part of the node."""
    logger: structlog.typing.FilteringBoundLogger = structlog.get_logger(part=name)
    return logger
