"""An HTLC interceptor that records what it is told."""

import asyncio
from contextlib import aclosing
from typing import Self

from road import Road


class Listener:
    """`async with` it; then `heard` has what it was told."""

    def __init__(self, road: Road) -> None:
        self.road = road
        self.heard: list[dict] = []

    async def __aenter__(self) -> Self:
        self.reading = asyncio.ensure_future(self._read())
        await self.road.bench.until(lambda: self.road.bench.backend.interceptor.has_listener)
        return self

    async def __aexit__(self, *_) -> None:
        self.reading.cancel()
        await asyncio.wait([self.reading])

    async def _read(self) -> None:
        async with aclosing(await self.road.bench.backend.commands.intercept()) as told:
            async for line in told:
                if line["forward"] is not None:
                    self.heard.append(line["forward"])

    async def answer(self, told: dict, action: str, **more) -> None:
        place = {"channel_id": told["channel_id"], "htlc_id": told["htlc_id"]}
        await self.road.ask("answerforward", action=action, **place, **more)
