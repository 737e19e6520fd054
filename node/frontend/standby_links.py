"""A frontend's links to the backends that do not lead. They carry reports on the leader, and news of a takeover."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import cast

from node.errors import MalformedMessage
from node.frontend.uplink import CONNECT_TIMEOUT_S, BackendLink
from node.link import frames
from node.link.heartbeats import STANDBY_TIMEOUT_S
from node.link.messages import TakenOver
from node.runtime.runtime import Runtime
from node.runtime.tls.mutual import MutualTls

REPORT_INTERVAL_S = 0.25


class StandbyLinks:
    def __init__(self, runtime: Runtime, uplink: BackendLink, tls: MutualTls | None) -> None:
        self._runtime = runtime
        self._uplink = uplink
        self._tls = tls
        self._links: dict[str, tuple[_StandbyLink, asyncio.Task[None]]] = {}

    def on_tick(self, addresses: Sequence[str]) -> None:
        """Dial the backends that have no link. A standby of 0.5.0 does not listen, which is no error."""
        for address, (_, task) in list(self._links.items()):
            if task.done() or address not in addresses:
                task.cancel()
                del self._links[address]
        for address in addresses if len(addresses) > 1 else ():
            if address not in self._links and address != self._uplink.leader_address:
                link = _StandbyLink(self._runtime, self._uplink, address)
                self._links[address] = link, self._runtime.spawn(link.run(self._tls), "standby link")

    def report(self) -> None:
        """At once, when the leader's link is lost."""
        for link, _ in self._links.values():
            link.report()

    def stop(self) -> None:
        self.on_tick(())


class _StandbyLink(asyncio.Protocol):
    def __init__(self, runtime: Runtime, uplink: BackendLink, address: str) -> None:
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

    def data_received(self, data: bytes) -> None:
        self._heard_s, self._has_heard = self._runtime.monotonic(), True
        try:
            for kind, body in self._reader.receive(data):
                if kind == frames.CONTROL and isinstance(
                    message := frames.decode_to_frontend(body), TakenOver
                ):
                    self._uplink.follow(self._address, message.epoch)
        except MalformedMessage:
            self._abort()
