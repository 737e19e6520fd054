"""Runs the effects of `publishing.step`: sends the onion address to the backend, in a thread."""

import asyncio
import time
from collections.abc import Callable, Coroutine
from functools import partial
from pathlib import Path
from typing import Any

import structlog

from tor import backend, joining, keyfile, publishing
from tor.config import Config
from tor.errors import PermanentError, TransientError
from tor.offload import run_in_thread

END_S = 10.0  # systemd waits for ninety


class AddressAnnouncer:
    """Does nothing if no backend is configured."""

    def __init__(
        self,
        config: Config,
        spawn: Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]],
        member: joining.MembershipClient | None = None,
    ) -> None:
        self.state = publishing.AnnounceState(config.service.announce)
        self._config = config
        self._spawn = spawn
        self._member = member
        self._log = structlog.get_logger()

    def start(self) -> None:
        """If the address is not to be announced, withdraw it at once, even while tor is down."""
        service = self._config.service
        if service.announce or service.mode != "directory":
            return
        try:
            address = keyfile.address_in(Path(service.directory))
        except PermanentError:  # the control connection will report it
            return
        if address is not None:
            self.serves(address)

    def serves(self, address: str) -> None:
        """The address of our service, without ".onion"."""
        self.post(publishing.AddressKnown(f"{address}.onion:{self._config.service.port}"))

    def post(self, event: publishing.Event) -> None:
        if not self._config.tells_backend:
            return
        self.state, effects = publishing.step(self.state, event, time.monotonic())
        for effect in effects:
            match effect:
                case publishing.SendAnnounceRequest():
                    self._spawn(self._tell(effect))
                case _:
                    getattr(self._log, effect.level)(effect.event, **effect.facts)

    async def end(self) -> None:
        """Withdraw the address once, if the service ends with lntor."""
        state = self.state
        if not state.address or self._config.service.keep or not state.announce:
            return
        work = partial(
            self._report, publishing.SendAnnounceRequest(state.address, announce=False, api=state.api)
        )
        try:
            await run_in_thread(work, END_S)
        except (PermanentError, TransientError, TimeoutError) as error:
            why = str(error) or "the backend took too long"
            self._log.warning(
                "backend_not_told", why=why, then="it announces the address for ten minutes more"
            )

    def _report(self, effect: publishing.SendAnnounceRequest) -> backend.AnnounceResponse:
        if self._member:
            return self._member.tell(effect.address, announce=effect.announce)
        return backend.announce_to_leader(
            self._config.backend, effect.address, announce=effect.announce, first=effect.api
        )

    async def _tell(self, effect: publishing.SendAnnounceRequest) -> None:
        address = effect.address
        limit_s = joining.LIMIT_S if self._member else backend.limit_s(self._config.backend)
        try:
            answer = await run_in_thread(partial(self._report, effect), limit_s)
        except (PermanentError, TransientError, TimeoutError) as error:
            self.post(publishing.AnnounceFailed(address, str(error) or "the backend took too long"))
        else:
            self.post(publishing.AnnounceSucceeded(address, answer.api, answer.announced))
