"""A standby's end of the link: frontends show that they reach it, and report whether they hear the leader."""

import asyncio
from typing import cast

from node.backend.link.greeting import MAX_FRONTENDS
from node.errors import MalformedMessage
from node.link import frames
from node.link.heartbeats import BEAT_INTERVAL_S, STANDBY_TIMEOUT_S
from node.link.messages import (
    MAX_FRONTEND_ID,
    Heartbeat,
    LeaderReport,
    LinkRejected,
    TakenOver,
    ToBackend,
    ToFrontend,
)
from node.runtime.runtime import Runtime
from node.runtime.tls.mutual import peer_of

MAX_LINKS = 2 * MAX_FRONTENDS  # each may also be looking for the leader here


class StandbyLinks:
    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._links: list[_StandbyLink] = []

    def accept(self) -> asyncio.Protocol:
        self.on_tick()
        if len(self._links) >= MAX_LINKS:
            self._links.pop(0).close()
        self._links.append(_StandbyLink(self._runtime, self))
        return self._links[-1]

    def on_tick(self) -> None:
        for link in self._links:
            if link.age_s > STANDBY_TIMEOUT_S:
                link.close()
        self._links = [link for link in self._links if not link.is_closed]

    def _reports(self) -> list[tuple[LeaderReport, float]]:
        """Each with its age."""
        self.on_tick()
        return [(link.report, link.age_s) for link in self._links if link.report is not None]

    @property
    def frontends(self) -> tuple[str, ...]:
        """Those whose link works both ways."""
        return tuple(sorted({report.frontend_id for report, _ in self._reports() if report.hears_standby}))

    def is_leader_heard(self, epoch: int, within_s: float) -> bool | None:
        """Whether any frontend still hears the leader of this epoch. None if none can tell."""
        reports = [(report, age_s) for report, age_s in self._reports() if report.epoch == epoch]
        if any(report.is_linked and report.silent_s + age_s < within_s for report, age_s in reports):
            return True
        has_witness = any(not report.is_linked or report.silent_s >= within_s for report, _ in reports)
        return False if has_witness else None

    def close(self, last: TakenOver | None = None) -> None:
        for link in self._links:
            if link.report is not None:
                link.close(last)
            else:
                link.reject()
        self._links = []


class _StandbyLink(asyncio.Protocol):
    def __init__(self, runtime: Runtime, links: StandbyLinks) -> None:
        self._links = links
        self._clock = runtime.monotonic
        self._reader = frames.FrameReader()
        self._transport: asyncio.Transport | None = None
        self._heard_s = self._beat_due_s = self._clock()
        self.report: LeaderReport | None = None
        self.is_closed = False

    @property
    def age_s(self) -> float:
        return self._clock() - self._heard_s

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)  # uvloop's are not its subclasses
        self._member = peer_of(self._transport)
        if self.is_closed:
            self.reject()

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport, self.is_closed = None, True

    def data_received(self, data: bytes) -> None:
        try:
            for kind, body in self._reader.receive(data):
                self._receive(frames.decode_to_backend(body) if kind == frames.CONTROL else None)
        except MalformedMessage:
            self.close()

    def _receive(self, message: ToBackend | None) -> None:
        if not isinstance(message, LeaderReport) or not self._may_use(message.frontend_id):
            self.reject()
            return
        self.report, self._heard_s = message, self._clock()
        if self._transport is not None and self._heard_s >= self._beat_due_s:
            self._beat_due_s = self._heard_s + BEAT_INTERVAL_S
            is_heard = bool(self._links.is_leader_heard(message.epoch, 1.5 * BEAT_INTERVAL_S))
            self._transport.write(frames.control(Heartbeat(0, is_leader_heard=is_heard)))

    def _may_use(self, name: str) -> bool:
        return len(name) <= MAX_FRONTEND_ID and (self._member is None or self._member.speaks_for(name))

    def reject(self) -> None:
        """With a reason: a bare close looks like a revoked certificate, and the frontend would drop its sessions."""
        self.close(LinkRejected("this backend stands by", is_standby=True))

    def close(self, last: ToFrontend | None = None) -> None:
        transport, self._transport, self.is_closed = self._transport, None, True
        if transport is None:
            return
        if last is None:
            transport.abort()
        else:
            transport.write(frames.control(last))
            transport.close()
