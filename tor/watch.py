"""Periodically fetches the service's descriptor from the HSDirs, to detect another tor with the same key."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, assert_never

import structlog

from tor import descriptor_tracking, service_state
from tor.config import Config
from tor.descriptor import HsDirResponse, OnionDescriptor
from tor.descriptor_tracking import DescriptorOwner, OwnDescriptors
from tor.duplicate_check import FETCH_S, fetch_descriptor, own_descriptor
from tor.errors import PermanentError, TransientError

MAX_ASKED = 3  # at once: an answer may say that clients ask for the other period

OffLoop = Callable[[Callable[[], Any], float], Awaitable[Any]]


class DuplicateKeyMonitor:
    """Runs in lntor's event loop for its whole life."""

    def __init__(self, config: Config, off_loop: OffLoop) -> None:
        self._config = config
        self._off_loop = off_loop
        self._ours = OwnDescriptors()
        self._wake = asyncio.Event()
        self._log = structlog.get_logger()

    def hear(self, text: str) -> None:
        """Handle an HS_DESC event of our service."""
        event = descriptor_tracking.parse_hs_desc(text)
        if event is None:
            return
        before, self._ours = self._ours, descriptor_tracking.apply_event(self._ours, event)
        if (
            descriptor_tracking.period_to_fetch(self._ours) is not None
            and descriptor_tracking.period_to_fetch(before) is None
        ):
            self._wake.set()

    def forget(self) -> None:
        """Discard the records: the control connection was lost, and tor may have restarted."""
        self._ours = descriptor_tracking.after_tor_restart(self._ours)

    async def run(self, address: Callable[[], str], post: Callable[[service_state.Event], None]) -> None:
        """`address` is empty while nothing is served."""
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self._config.service.watch_key_s):
                    await self._wake.wait()
            self._wake.clear()
            for _ in range(MAX_ASKED):
                if not address():
                    break
                self._post(await self._look(address()), post)
                if descriptor_tracking.period_to_fetch(self._ours) is None:
                    break

    async def _look(self, address: str) -> DescriptorOwner:
        asked, directory = self._ours, descriptor_tracking.next_hsdir(self._ours)
        try:
            answer, own = await self._off_loop(partial(self._asked, address, directory), FETCH_S)
        except (TransientError, PermanentError, TimeoutError) as error:
            self._log.debug("key_not_watched", why=str(error))
            if directory:
                self._ours = descriptor_tracking.without_hsdir(self._ours, directory)
            return DescriptorOwner.UNKNOWN
        self._ours, verdict = descriptor_tracking.judge_response(self._ours, asked, answer, own)
        return verdict

    def _asked(self, address: str, directory: str) -> tuple[HsDirResponse, OnionDescriptor | None]:
        return fetch_descriptor(self._config, address, directory), own_descriptor(self._config, address)

    def _post(self, verdict: DescriptorOwner, post: Callable[[service_state.Event], None]) -> None:
        match verdict:
            case DescriptorOwner.UNKNOWN:
                return
            case DescriptorOwner.OURS:
                post(service_state.DescriptorsCompared())
            case DescriptorOwner.ANOTHERS:
                post(service_state.DescriptorsCompared())
                post(service_state.DuplicateDetected())
            case _:
                assert_never(verdict)
