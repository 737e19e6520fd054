"""The API of a backend that stands by: it checks the password, and passes the call on to the leader (decision 47)."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import ExitStack, suppress

from msgspec import msgpack
from starlette.requests import Request
from starlette.responses import JSONResponse, Response, StreamingResponse
from starlette.types import Receive, Scope, Send

from node.backend.api.api import Api, Passwords, Rights, error_response
from node.errors import ErrorCode, Refused
from node.rpc.protocol import STREAM
from node.runtime.config.model import BackendConfig
from node.runtime.http.body import read_body
from node.runtime.http.forwarding import FAILURES, Call, Dialler, Frames, Head, Kind, NoForwarding
from node.runtime.membership.files import read_roster
from node.runtime.release import release
from node.runtime.runtime import Runtime
from node.runtime.tls.mutual import explain

WAIT_PERIODS, WAIT_MARGIN_S = 2, 5.0  # leases and seconds for which a call waits for a leader
RETRY_S = 0.25


class StandbyApi:
    """An ASGI application. A call is sent at most once, so passing it on never repeats a payment."""

    def __init__(self, config: BackendConfig, runtime: Runtime) -> None:
        self._config = config
        self._runtime = runtime
        self._passwords = Passwords(
            config.api_password,
            config.api_read_password,
            config.api_onion_password,
            config.allowance.password,
        )
        self._dialler = Dialler(config.cluster.path)
        self._last = ""  # the join address that answered last
        self._open: set[Frames] = set()
        self._own: Api | None = None
        self.leader = ""  # who holds the lease; empty once this backend does

    def take_over(self) -> None:
        """The former leader may be frozen or cut off, and would never answer."""
        self.leader = ""
        for frames in self._open:
            frames.abort()

    def lead(self, api: Api) -> None:
        """From now on this backend answers by itself, also the calls that are waiting."""
        self._own, self._application = api, api.application

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if self._own is not None:
            await self._application(scope, receive, send)
            return
        with ExitStack() as connection:
            try:
                response = await self._answer(Request(scope, receive), connection)
            except Refused as error:
                response = error_response(str(error), error.error_code, 400)
            except asyncio.CancelledError:  # the server ends
                response = error_response("the standby is stopping", ErrorCode.STOPPING, 503)
            await response(scope, receive, send)

    async def _answer(self, request: Request, connection: ExitStack) -> Response:
        name = request.scope["path"].removeprefix("/")
        if request.method not in ("GET", "POST"):
            return Response("Method Not Allowed", 405, {"Allow": "GET, POST"})
        if (rights := await self._passwords.rights(request)) is None:
            return error_response("unauthorized", ErrorCode.UNAUTHORIZED, 401)
        if name == "role" and rights is not Rights.ONION:
            return JSONResponse({"role": "standby", "version": release(), "leader": self.leader})
        call = Call(rights, name, await read_body(request))

        async def body() -> bytes:
            return call.body

        found = await self._find_leader(request)
        if isinstance(found, Api):
            return await found.answer(rights, name, body)
        if isinstance(found, str):
            return error_response(f"{found}; nothing was done", ErrorCode.NOT_LEADER, 503)
        self._open.add(found)
        connection.callback(self._open.discard, found)
        connection.callback(found.abort)
        return await _passed_on(call, found)

    async def _find_leader(self, request: Request) -> Api | Frames | str:
        """Our own API, a connection to the leader, or why there is neither."""
        end_s = self._runtime.monotonic() + WAIT_PERIODS * self._config.lease_s + WAIT_MARGIN_S
        while (
            not await request.is_disconnected()
        ):  # or a call would take effect long after its caller gave up
            if self._own is not None:
                return self._own
            standing = f"this backend stands by, and {self.leader} leads"
            if self.leader and not self._config.cluster.is_managed:
                return f"{standing}; ask that one, since a cluster set up by hand passes no calls on"
            try:
                found = await self._connect() if self.leader else ""
            except NoForwarding:
                return f"{standing} with a release that takes no forwarded calls; ask that one, or upgrade it"
            if isinstance(found, Frames):
                return found
            if self._runtime.monotonic() > end_s:
                if not self.leader:
                    return "this backend is taking over and has not started yet; see its log"
                return f"{standing} but does not answer ({found}); check it, the database and the firewall"
            await asyncio.sleep(RETRY_S)
        return "the caller has gone"

    async def _connect(self) -> Frames | str:
        """Or why no backend took the connection. Raises NoForwarding."""
        roster, failures = read_roster(self._config.cluster.path), []
        others = [each.join for each in roster.backends if each.name != roster.name] if roster else []
        for address in sorted(others, key=lambda each: each != self._last):
            try:
                frames = await self._dialler.connect(address)
            except NoForwarding:
                raise
            except FAILURES as error:
                failures.append(
                    f"{address}: {'it hung up' if isinstance(error, EOFError) else explain(error)}"
                )
                continue
            self._last = address
            return frames
        return "; ".join(failures) or "no other backend is a member"


async def _passed_on(call: Call, frames: Frames) -> Response:
    try:
        await frames.send(Kind.CALL, msgpack.encode(call))
        head = msgpack.decode((await frames.receive(Kind.HEAD))[1], type=Head)
        if head.content_type == STREAM:
            return StreamingResponse(_until_it_breaks(frames), head.status, media_type=STREAM)
        body = b"".join([part async for part in _body(frames)])
    except FAILURES:
        return error_response(
            f"{call.name}: the leader was lost during the call, which may have taken effect; check before you "
            "repeat it, or repeat it with the same `key`",
            ErrorCode.OUTCOME_UNKNOWN,
            503,
        )
    return Response(body, head.status, media_type=head.content_type)


async def _body(frames: Frames) -> AsyncIterator[bytes]:
    while (frame := await frames.receive(Kind.BODY, Kind.END))[0] is Kind.BODY:
        yield frame[1]


async def _until_it_breaks(frames: Frames) -> AsyncIterator[bytes]:
    with suppress(*FAILURES):
        async for part in _body(frames):
            yield part
