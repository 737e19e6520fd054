"""The channel acceptor: holds peers' opens until an API client accepts or refuses them (decision 79).

A held open is in memory only. It ends with its session, and that session does not outlive the backend.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from typing import NamedTuple

from node.backend.channels.channels import ChannelRecord
from node.backend.channels.openings import AS_CONFIGURED, ChannelOpener, ChannelOverrides
from node.backend.link.session import Session
from node.backend.peers.checkpoints import SessionCheckpoints
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import META
from node.channel.model import Channel
from node.config.admission import AdmissionConfig
from node.errors import AlreadyDone, DoesNotExist, Refused
from node.runtime import logs
from node.runtime.runtime import Runtime
from node.wire import bolt1, bolt2
from node.wire.ids import ChannelId, NodeId

KEY = "acceptor"  # stored while a client is connected or expected back
RETURN_S = (
    15.0  # for which opens wait for a client to reconnect, after it has left or the backend has started
)
KEEPALIVE_S = 15.0
MAX_HELD = 500  # peers without channels send at most ten a second
MAX_HELD_PER_PEER = 10

NO_REASON = "channel rejected"  # as in LND
NO_ANSWER = "this node's channel acceptor did not answer in time"
NO_ACCEPTOR = "this node's channel acceptor is offline; try again later"

log = logs.get("acceptor")


class HeldOpen(NamedTuple):
    request_id: str  # ours: the peer could reuse a temporary_channel_id to get the answer to an earlier open
    session: Session
    message: bolt2.OpenChannel | bolt2.OpenChannel2
    channel: Channel  # as it would be with the configured values
    due_s: float  # monotonic


class ChannelAcceptor:
    """Implements `OpenChannelHandler`. Allows one client at a time."""

    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        opener: ChannelOpener,
        checkpoints: SessionCheckpoints,
        session_of: Callable[[NodeId], Session | None],
        config: Callable[[], AdmissionConfig],
    ) -> None:
        self._runtime = runtime
        self._journal = journal
        self._opener = opener
        self._checkpoints = checkpoints
        self._session_of = session_of
        self._config = config
        self._held: dict[str, HeldOpen] = {}
        self._unsent: dict[str, None] = {}
        self._wake = asyncio.Event()
        self._left_s: float | None = None  # when the last client left; None until the first tick
        self._has_client = False
        self._is_in_use = False  # a client is connected, or expected back

    def load(self, store: Store) -> None:
        self._is_in_use = store.meta(KEY) is not None

    @property
    def held(self) -> list[HeldOpen]:
        return [held for held in self._held.values() if self._is_connected(held)]

    @property
    def refuses_all(self) -> bool:
        return not self._is_in_use and self._config().without_acceptor == "refuse"

    # peers

    def open_channel(self, session: Session, message: bolt2.OpenChannel | bolt2.OpenChannel2) -> None:
        try:
            if self._is_in_use:
                self._hold(session, message)
            else:
                self._decide_alone(session, message)
        except Refused as error:
            self._opener.refuse(session, message, str(error))
        if self._held:
            self._update_checkpoint(session)

    def holds_funding_signed(self, record: ChannelRecord, message: bolt2.FundingSigned) -> bool:
        return self._opener.holds_funding_signed(record, message)

    def withdraw(self, session: Session, channel_id: ChannelId) -> None:
        for held in self.held:
            if held.session is session and channel_id in (
                bolt1.ALL_CHANNELS,
                held.message.temporary_channel_id,
            ):
                self._release(held)

    def _hold(self, session: Session, message: bolt2.OpenChannel | bolt2.OpenChannel2) -> None:
        """Raises Refused. The client sees only opens that the node would accept, apart from zero-conf."""
        others = self.held
        if any(held.message.temporary_channel_id == message.temporary_channel_id for held in others):
            raise Refused("this temporary_channel_id is in use")
        if len(others) >= MAX_HELD or sum(held.session is session for held in others) >= MAX_HELD_PER_PEER:
            raise Refused("too many opens wait for this node's channel acceptor; try again later")
        channel = self._opener.preview(session, message)
        request_id, due_s = self._runtime.entropy(16).hex(), self._runtime.monotonic()
        due_s += self._config().acceptor_timeout_s
        self._held[request_id] = HeldOpen(request_id, session, message, channel, due_s)
        self._unsent[request_id] = None
        self._wake.set()

    def _decide_alone(self, session: Session, message: bolt2.OpenChannel | bolt2.OpenChannel2) -> None:
        """Raises Refused."""
        if self._config().without_acceptor == "refuse":
            self._opener.check_incoming(session, message)  # a lasting reason is of more use to the peer
            raise Refused(NO_ACCEPTOR)
        self._opener.accept(session, message, AS_CONFIGURED)

    def _is_connected(self, held: HeldOpen) -> bool:
        return self._session_of(held.session.node_id) is held.session

    def _release(self, held: HeldOpen) -> None:
        del self._held[held.request_id]
        self._unsent.pop(held.request_id, None)
        if self._is_connected(held):
            self._update_checkpoint(held.session)

    def _update_checkpoint(self, session: Session) -> None:
        """The next backend would not know of a held open, so it must not adopt that session."""
        if any(held.session is session for held in self._held.values()):
            self._checkpoints.forget(session.node_id)
        else:
            self._checkpoints.begin(session)

    def on_tick(self) -> None:
        """Decide the opens whose time is up, and stop waiting for a client that has not returned."""
        if not self._is_in_use:
            return
        now_s = self._runtime.monotonic()
        if self._left_s is None:
            self._left_s = now_s
        if not self._has_client and now_s - self._left_s >= RETURN_S:
            log.warning("acceptor_gone", without_acceptor=self._config().without_acceptor)
            self._is_in_use = False
            self._journal.write(META.delete, KEY)
        for held in list(self._held.values()):
            if not self._is_connected(held):
                self._release(held)
            elif now_s >= held.due_s or not self._is_in_use:
                self._expire(held)

    def _expire(self, held: HeldOpen) -> None:
        """A connected client's silence is a refusal: otherwise a flood of opens would get around it."""
        self._release(held)
        if self._has_client:
            self._opener.refuse(held.session, held.message, NO_ANSWER)
            return
        try:
            self._decide_alone(held.session, held.message)
        except Refused as error:
            self._opener.refuse(held.session, held.message, str(error))

    # the client

    def check_no_client(self) -> None:
        """Raises AlreadyDone."""
        if self._has_client:
            raise AlreadyDone(
                "a channel acceptor is connected already; the limit is one, so close that stream first"
            )

    async def listen(self) -> AsyncGenerator[HeldOpen | None]:
        """Yield held opens, and None at the start and as a keepalive. A second client gets nothing."""
        if self._has_client:
            return
        self._has_client = self._is_in_use = True
        self._unsent = dict.fromkeys(self._held)
        self._journal.write(META.put, KEY, b"")
        log.info("acceptor_connected", held=len(self._held))
        try:
            await self._journal.stored()  # from the first line on, the next leader waits for this client
            yield None
            while True:
                while self._unsent:
                    held = self._held[next(iter(self._unsent))]
                    del self._unsent[held.request_id]
                    yield held
                self._wake.clear()
                with suppress(TimeoutError):
                    await asyncio.wait_for(self._wake.wait(), KEEPALIVE_S)
                if not self._wake.is_set():
                    yield None
        finally:
            self._has_client = False
            self._left_s = self._runtime.monotonic()

    def accept(self, request_id: str, overrides: ChannelOverrides) -> None:
        """Raises Refused. After Invalid the open goes on waiting; after any other, the peer has been told."""
        held = self.get(request_id)
        self._opener.check_overrides(held.session, held.channel, overrides)
        self._release(held)
        try:
            self._opener.accept(held.session, held.message, overrides)
        except Refused as error:
            self._opener.refuse(held.session, held.message, str(error))
            raise Refused(f"the node has refused the channel: {error}") from error

    def refuse(self, request_id: str, reason: str) -> None:
        """Raises DoesNotExist."""
        held = self.get(request_id)
        self._release(held)
        self._opener.refuse(held.session, held.message, reason or NO_REASON)

    def get(self, request_id: str) -> HeldOpen:
        """Raises DoesNotExist."""
        held = self._held.get(request_id)
        if held is None or not self._is_connected(held):
            raise DoesNotExist(
                f"request_id: no open waits under {request_id!r:.40}; it was answered, its time is up, or its peer has left"
            )
        return held
