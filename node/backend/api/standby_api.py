"""A standby backend's API: it checks the password, and forwards the call to the leader (decision 47)."""

import asyncio
from collections.abc import AsyncIterator, Awaitable
from contextlib import AsyncExitStack, asynccontextmanager, suppress

from starlette.requests import Request
from starlette.responses import JSONResponse, Response, StreamingResponse
from starlette.types import Receive, Scope, Send

from node.backend.api import leader_client
from node.backend.api.caller import FORWARDED, origin_of
from node.backend.api.server import ApiServer, Passwords, Rights, error_response
from node.config.model import BackendConfig
from node.errors import ErrorCode, Refused
from node.membership.standby import CurrentLeader
from node.runtime.diagnosis.alarm import Alarm, AlarmLog, Subject, diagnose
from node.runtime.diagnosis.database import CANNOT_COMMIT, database_unavailable
from node.runtime.http.body import read_body
from node.runtime.http.forwarding import ForwardedRequest
from node.runtime.release import release
from node.runtime.runtime import Runtime

WAIT_PERIODS = 2  # leases for which a call waits for a leader
WAIT_MARGIN_S = 5.0
RETRY_S = 0.1
ALARMS_WAIT_S = 3.0  # for the leader's; then the standby answers with its own
OUTAGE_PATIENCE_S = 3.0


class LeaderUnreachable(Alarm, subject=Subject.CLUSTER, caused_by=CANNOT_COMMIT):
    """The standby that was asked gets no answer from the leader, and has not taken over yet.

    Ask again after a lease period. If it lasts, check the leader and the firewall between the backends.
    """


class StandbyApi:
    """An ASGI application. A call is sent at most once, so forwarding it never repeats a payment."""

    def __init__(self, config: BackendConfig, runtime: Runtime) -> None:
        self._config = config
        self._runtime = runtime
        self._passwords = Passwords(
            config.api_password,
            config.api_read_password,
            config.api_onion_password,
            config.allowance.password,
        )
        self._join_port = leader_client.JoinPortDialler(config)
        self._leader: CurrentLeader | None = None  # none once this backend holds the lease
        self._under_way: set[asyncio.Timeout] = set()
        self._own: ApiServer | None = None
        self._database_failure = ""
        self._alarm_log = AlarmLog()

    def note_database_error(self, why: str) -> None:
        """Why the database cannot be used; empty once it can."""
        if why != self._database_failure:
            self._database_failure = why
            self._alarm_log.update(self.alarms())

    def alarms(self) -> list[Alarm]:
        """What this backend knows without a leader."""
        return [database_unavailable(self._database_failure)] if self._database_failure else []

    def follow(self, leader: CurrentLeader | None) -> None:
        """A former leader may be frozen or cut off, and would never answer the calls that it has."""
        if self._leader is not None and (leader is None or leader.holder != self._leader.holder):
            while self._under_way:
                self._under_way.pop().reschedule(0)
        self._leader = leader
        self.note_database_error("")  # it has just read the lease

    def lead(self, api: ApiServer) -> None:
        """From now on this backend answers by itself, also the calls that are waiting."""
        self._own, self._application = api, api.application

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if self._own is not None:
            await self._application(scope, receive, send)
            return
        async with AsyncExitStack() as held:
            try:
                response = await self._answer(Request(scope, receive), held)
            except Refused as error:
                response = error_response(str(error), error.error_code, 400)
            except asyncio.CancelledError:  # the server ends
                response = error_response("the standby is stopping", ErrorCode.STOPPING, 503)
            if not isinstance(response, StreamingResponse) or self._own is not None:
                await response(scope, receive, send)
                return
            try:
                async with self._while_it_leads():
                    await response(scope, receive, send)
            except TimeoutError:
                await send({"type": "http.response.body", "body": b""})

    async def _answer(self, request: Request, held: AsyncExitStack) -> Response:
        name = request.scope["path"].removeprefix("/")
        if request.method not in ("GET", "POST"):
            return Response("Method Not Allowed", 405, {"Allow": "GET, POST"})
        if FORWARDED in request.headers:
            return Response(status_code=503, headers={leader_client.NOT_LEADER: "1"})
        if (rights := await self._passwords.rights(request)) is None:
            return error_response("unauthorized", ErrorCode.UNAUTHORIZED, 401)
        if name == "role" and rights is not Rights.ONION:
            holder = self._leader.holder if self._leader else ""
            return JSONResponse({"role": "standby", "version": release(), "leader": holder, "epoch": 0})
        call = ForwardedRequest(rights, name, await read_body(request), origin_of(request))
        deliver = self._alarms if name == "alarms" and rights is not Rights.ONION else self._deliver
        answer = await deliver(call, request, held)
        if isinstance(answer, str):
            return error_response(f"{answer}. Nothing was done", ErrorCode.NOT_LEADER, 503)
        return answer

    async def _alarms(self, call: ForwardedRequest, request: Request, held: AsyncExitStack) -> Response | str:
        """The leader's if it answers in time, and else our own."""
        answer: Response | str | None = None
        with suppress(TimeoutError):
            async with asyncio.timeout(ALARMS_WAIT_S):
                answer = await self._deliver(call, request, held)
        own = self.alarms()
        if isinstance(answer, Response) or (answer and not own):
            return answer
        text = f"this backend stands by, and no leader has answered it within {ALARMS_WAIT_S:g} s"
        own.append(
            LeaderUnreachable(text, "ask again after a lease period; then check the leader and the firewall")
        )
        return JSONResponse([alarm.info for alarm in diagnose(own)])

    async def _deliver(
        self, call: ForwardedRequest, request: Request, held: AsyncExitStack
    ) -> Response | str:
        """The answer of whichever backend leads in time, or why none got the call."""

        async def body() -> bytes:
            return call.body

        began_s = self._runtime.monotonic()
        end_s = began_s + WAIT_PERIODS * self._config.lease_s + WAIT_MARGIN_S
        while (
            not await request.is_disconnected()
        ):  # or a call would take effect long after its caller gave up
            if self._own is not None:
                return await self._own.answer(Rights(call.rights), call.name, body, call.origin)
            why = "this backend is taking over and has not started yet; see its log"
            if (leader := self._leader) is not None:
                standing = f"this backend stands by, and {leader.holder} leads"
                try:
                    answer = await self._attempt(call, leader, request, held)
                except Refused as error:
                    return f"{standing}, but {error}"
                if isinstance(answer, Response):
                    return answer
                why = f"{standing} but does not answer ({answer}); check it, the database and the firewall"
            if (own := self.alarms()) and self._runtime.monotonic() > began_s + OUTAGE_PATIENCE_S:
                return f"this backend stands by, and {own[0].text}; {own[0].remedy}"
            if self._runtime.monotonic() > end_s:
                return why
            await asyncio.sleep(RETRY_S)
        return "the caller has gone"

    async def _attempt(
        self, call: ForwardedRequest, leader: CurrentLeader, request: Request, held: AsyncExitStack
    ) -> Response | str:
        """Raises Refused where waiting would not help."""
        sending: Awaitable[Response | str]
        if self._config.cluster.is_managed:
            if isinstance(frames := await self._join_port.connect(held), str):
                return frames
            if self._leader is None or self._leader.holder != leader.holder:
                return "another backend has taken over"
            sending = leader_client.over_frames(call, frames)
        else:
            password = request.headers.get("authorization", "")
            endpoint = leader_client.endpoint_of(leader.api, self._config, Rights(call.rights), password)
            sending = leader_client.over_http(call, endpoint, held)
        with suppress(TimeoutError):
            async with self._while_it_leads():
                return await sending
        return leader_client.outcome_unknown(call.name)

    @asynccontextmanager
    async def _while_it_leads(self) -> AsyncIterator[None]:
        """Raises TimeoutError once another backend does."""
        async with asyncio.timeout(None) as limit:
            self._under_way.add(limit)
            try:
                yield
            finally:
                self._under_way.discard(limit)
