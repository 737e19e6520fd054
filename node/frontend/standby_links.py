"""A frontend's links to the backends that do not lead. They carry reports on the leader, and news of a takeover."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import cast

from node.errors import MalformedMessage
from node.frontend.uplink import CONNECT_TIMEOUT_S, BackendLink
from node.link import frames
from node.link.heartbeats import STANDBY_TIMEOUT_S
from node.link.messages import Heartbeat, TakenOver
from node.runtime.runtime import Runtime
from node.runtime.tls.mutual import MutualTls

REPORT_INTERVAL_S = 0.25
TOGETHER_S = 2.0  # two links whose last heartbeats are so close fell silent by one fault


class StandbyLinks:
    def __init__(self, runtime: Runtime, uplink: BackendLink, tls: MutualTls | None) -> None:
        self._runtime = runtime
        self._uplink = uplink
        self._tls = tls
        self._links: dict[str, tuple[_StandbyLink, asyncio.Task[None]]] = {}
        self.heard_s = float("-inf")  # any standby's last heartbeat
        self.is_leader_heard = False  # as that said

    @property
    def is_cut_off(self) -> bool:
        """While the leader is silent: whether the fault is at our end, so that no takeover will help."""
        if self._runtime.monotonic() - self.heard_s < TOGETHER_S:
            return self.is_leader_heard
        return abs(self.heard_s - self._uplink.leader_heard_s) < TOGETHER_S

    def on_tick(self, addresses: Sequence[str]) -> None:
        """Dial the backends that have no link. A standby of 0.5.0 does not listen, which is no error."""
        for address, (_, task) in list(self._links.items()):
            if task.done() or address not in addresses:
                task.cancel()
                del self._links[address]
        for address in addresses if len(addresses) > 1 else ():
            if address not in self._links and address != self._uplink.leader_address:
                link = _StandbyLink(self._runtime, self, self._uplink, address)
                self._links[address] = link, self._runtime.spawn(link.run(self._tls), "standby link")

    def report(self) -> None:
        """At once, when the leader's link is lost."""
        for link, _ in self._links.values():
            link.report()

    def stop(self) -> None:
        self.on_tick(())


class _StandbyLink(asyncio.Protocol):
    def __init__(self, runtime: Runtime, links: StandbyLinks, uplink: BackendLink, address: str) -> None:
        self._links = links
        self._runtime = runtime
        self._uplink = uplink
        self._address = address
        self._reader = frames.FrameReader()
        self._transport: asyncio.Transport | None = None
        self._heard_s = 0.0
        self._has_heard = False

    async def run(self, tls: MutualTls | None) -> None:
        try:
            with suppress(OSError):
                async with asyncio.timeout(CONNECT_TIMEOUT_S):
                    await self._runtime.connect(self._address, lambda: self, tls=tls)
            while (
                self._transport is not None and self._runtime.monotonic() - self._heard_s < STANDBY_TIMEOUT_S
            ):
                self.report()
                await asyncio.sleep(REPORT_INTERVAL_S)
        finally:
            self._abort()

    def report(self) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(frames.control(self._uplink.leader_report(hears_standby=self._has_heard)))

    def _abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)  # uvloop's are not its subclasses
        self._heard_s = self._runtime.monotonic()

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        if self._has_heard and self._runtime.monotonic() - self._heard_s < TOGETHER_S:  # closed, not silent
            self._links.heard_s = float("-inf")

    def data_received(self, data: bytes) -> None:
        self._heard_s, self._has_heard = self._runtime.monotonic(), True
        try:
            for kind, body in self._reader.receive(data):
                match frames.decode_to_frontend(body) if kind == frames.CONTROL else None:
                    case TakenOver(epoch):
                        self._links.heard_s = float("-inf")
                        self._uplink.follow(self._address, epoch)
                    case Heartbeat(is_leader_heard=is_heard):
                        self._links.heard_s, self._links.is_leader_heard = self._heard_s, is_heard
        except MalformedMessage:
            self._abort()
