"""The read-only admin HTTP listener: liveness, readiness and metrics.

Starlette and uvicorn are loaded with it, so only a process that is asked to listen pays for them.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.exposition import CONTENT_TYPE_PLAIN_0_0_4
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Route

from node.runtime.http.server import HttpServer

UnreadyReasons = Callable[[], list[str]]
Check = Callable[[], Awaitable[bytes]]  # gives JSON
Targets = Callable[[], bytes | None]  # gives JSON for Prometheus's HTTP service discovery

UNAVAILABLE = 503
CHECK_INTERVAL_S = 1.0  # a self-check calls the database and bitcoind, and anybody may ask for one


def application(
    unready_reasons: UnreadyReasons,
    registry: CollectorRegistry,
    check: Check | None = None,
    targets: Targets | None = None,
) -> Starlette:
    """`unready_reasons` returns the reasons why this process is not ready."""

    async def healthy(_: Request) -> Response:
        return PlainTextResponse("alive\n")  # any answer shows that the event loop runs

    async def ready(_: Request) -> Response:
        reasons = unready_reasons()
        if reasons:
            return PlainTextResponse("".join(f"{reason}\n" for reason in reasons), UNAVAILABLE)
        return PlainTextResponse("ready\n")

    async def metrics(_: Request) -> Response:
        return Response(generate_latest(registry), media_type=CONTENT_TYPE_PLAIN_0_0_4)

    async def scrape_targets(_: Request) -> Response:
        found = targets() if targets else None
        if found is None:  # an empty list would make Prometheus drop the targets that it has
            return PlainTextResponse("no members are known yet\n", UNAVAILABLE)
        return Response(found, media_type="application/json")

    routes = [Route("/healthz", healthy), Route("/readyz", ready), Route("/metrics", metrics)]
    if targets:
        routes.append(Route("/targets", scrape_targets))
    return Starlette(
        routes=routes if check is None else [*routes, Route("/checkz", _SelfCheckRunner(check).answer)]
    )


class _SelfCheckRunner:
    """Runs one rate-limited self-check at a time. Concurrent requests share its result."""

    def __init__(self, check: Check) -> None:
        self._check = check
        self._running: asyncio.Task[bytes] | None = None
        self._next_s = 0.0

    async def answer(self, _: Request) -> Response:
        if self._running is None or self._running.done():
            self._running = asyncio.create_task(self._run())
        return Response(await asyncio.shield(self._running), media_type="application/json")

    async def _run(self) -> bytes:
        clock = asyncio.get_running_loop().time
        await asyncio.sleep(max(0.0, self._next_s - clock()))
        self._next_s = clock() + CHECK_INTERVAL_S
        return await self._check()


@asynccontextmanager
async def admin(
    address: str,
    unready_reasons: UnreadyReasons,
    registry: CollectorRegistry,
    check: Check | None = None,
    targets: Targets | None = None,
) -> AsyncIterator[str]:
    """Run the admin server within the block, and yield its address. Raises Refused if it cannot bind."""
    server = HttpServer(application(unready_reasons, registry, check, targets), address)
    await server.start()
    try:
        yield server.address
    finally:
        await server.stop()
