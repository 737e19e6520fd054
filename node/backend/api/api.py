"""The HTTP API: POST /<call> with a JSON object of arguments, a JSON answer. What it offers is `Commands`."""

import asyncio
import base64
import contextlib
import hmac
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from enum import StrEnum
from functools import partial
from typing import Any, NamedTuple

import msgspec
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse
from starlette.routing import Route

from node.backend.api.commands import CALLS, LISTS, READS, TELLS, Commands
from node.backend.api.listing import encoded
from node.backend.api.wait_views import start_alarm
from node.errors import Already, ErrorCode, Invalid, Missing, Refused
from node.inputs.amounts import parse_field
from node.runtime import logs
from node.runtime.http.body import read_body

MAX_NUMBER = (
    21_000_000 * 100_000_000 * 1_000
)  # msat, all that will ever be; whatever else is counted stays far below

# Before the next guess: with the places that an HTTP server has, 64 a second at most.
WRONG_PASSWORD_S = 1.0

# What programs have to tell apart, by the status of HTTP.
REFUSALS: dict[type[Refused], int] = {Missing: 404, Already: 409}

log = logs.get("api")


class Rights(StrEnum):
    """A standby sends the value to the leader."""

    ALL = "all"
    READ = "read"
    ONION = "onion"
    ALLOWANCE = "allowance"


class Passwords:
    def __init__(self, password: str, read: str, onion: str, allowance: str) -> None:
        """Without `password` everybody has all rights. Any other that is empty gives none."""
        self._of = {Rights.ALL: password, Rights.READ: read, Rights.ONION: onion, Rights.ALLOWANCE: allowance}

    async def rights(self, request: Request) -> Rights | None:
        """None for nobody, who waits for that if it was a guess."""
        rights = self._rights(request.headers.get("authorization", ""))
        if rights is None and "authorization" in request.headers:
            log.warning("wrong_password", address=request.client and request.client.host)
            await asyncio.sleep(WRONG_PASSWORD_S)
        return rights

    def _rights(self, given: str) -> Rights | None:
        if not self._of[Rights.ALL]:
            return Rights.ALL
        try:
            _, _, secret = base64.b64decode(given.removeprefix("Basic ")).decode().partition(":")
        except ValueError:
            secret = ""
        for rights, password in self._of.items():
            if password and hmac.compare_digest(secret.encode(), password.encode()):
                return rights
        return None


class Opened(NamedTuple):
    """What a password opens."""

    calls: Collection[str]
    commands: Commands


class Limited(NamedTuple):
    """A password for commands that do less than they say."""

    password: str
    calls: Collection[str]
    commands: Commands


class Api:
    """One application; every call is answered, whatever happens."""

    def __init__(
        self,
        commands: Commands,
        password: str,
        read_password: str = "",
        onion_password: str = "",
        calls: Collection[str] = CALLS,
        *,
        limited: Limited | None = None,
    ) -> None:
        """`password` opens `calls`, and without one everybody may make them; `read_password` opens `READS` alone,
        `onion_password` `TELLS`, and that of `limited` what is there.
        """
        self._passwords = Passwords(
            password, read_password, onion_password, limited.password if limited else ""
        )
        self._opens = {
            Rights.ALL: Opened(calls, commands),
            Rights.READ: Opened(READS, commands),
            Rights.ONION: Opened(TELLS, commands),
        }
        if limited is not None:
            self._opens[Rights.ALLOWANCE] = Opened(limited.calls, limited.commands)
        self.starting: Callable[[], str] | None = None  # until the backend has started: what it waits for
        self._listing = asyncio.Lock()
        self._signatures = {name: inspect.signature(getattr(commands, name)) for name in CALLS}

    @property
    def application(self) -> Starlette:
        return Starlette(routes=[Route("/{name}", self._answer, methods=["GET", "POST"])])

    async def _answer(self, request: Request) -> Response:
        if (rights := await self._passwords.rights(request)) is None:
            return error_response("unauthorized", ErrorCode.UNAUTHORIZED, 401)
        return await self.answer(rights, request.path_params["name"], partial(read_body, request))

    async def answer(self, rights: Rights, name: str, body: Callable[[], Awaitable[bytes]]) -> Response:
        """To a caller whose password was checked, here or by a standby."""
        opened = self._opens[rights]
        if name not in self._signatures:
            return error_response(f"no such call; there are: {', '.join(CALLS)}", ErrorCode.UNKNOWN_CALL, 404)
        if name not in opened.calls:
            opens = "only reads" if opened.calls is READS else f"opens only {', '.join(sorted(opened.calls))}"
            return error_response(
                f"{name}: this password {opens}; use api_password", ErrorCode.FORBIDDEN, 403
            )
        if self.starting is not None:
            return _before_the_start(name, self.starting())
        try:
            arguments = self._arguments(await body(), name)
            async with self._listing if name in LISTS else contextlib.nullcontext():
                found = await getattr(opened.commands, name)(**arguments)
                if isinstance(found, AsyncIterator):
                    return StreamingResponse(_lines(found), media_type="application/x-ndjson")
                return _answer(await encoded(found), 200)
        except Refused as error:
            return error_response(str(error), error.error_code, REFUSALS.get(type(error), 400))
        except asyncio.CancelledError:  # the server ends, and waits for nobody who waits
            return error_response(
                f"{name}: the node is stopping; what the call started continues after the restart",
                ErrorCode.STOPPING,
                503,
            )
        except Exception:
            log.exception("api_error", call=name)  # the traceback is for the operator alone
            return error_response("internal error, see the log", ErrorCode.INTERNAL_ERROR, 500)

    def _arguments(self, body: bytes, name: str) -> dict[str, Any]:
        try:
            arguments = msgspec.json.decode(body, type=dict[str, Any]) if body else {}
        except (msgspec.MsgspecError, RecursionError) as error:
            raise Invalid(f"the body is not a JSON object: {error}") from error
        try:
            self._signatures[name].bind(**arguments)
        except TypeError as error:
            wanted = ", ".join(self._signatures[name].parameters) or "no arguments"
            raise Invalid(f"{name}: {error}; it takes: {wanted}") from error
        return _checked(self._signatures[name], arguments)

    async def opened(self, request: Request) -> Opened | None:
        """What whoever asks may do; None for nobody."""
        rights = await self._passwords.rights(request)
        return None if rights is None else self._opens[rights]


def _before_the_start(name: str, why: str) -> Response:
    alarm = start_alarm(why)
    if name == "alarms":
        return _answer(msgspec.json.encode([alarm]), 200)
    return error_response(f"{name}: {alarm['text']}; {alarm['remedy']}", ErrorCode.STARTING, 503)


def _checked(signature: inspect.Signature, arguments: dict[str, Any]) -> dict[str, Any]:
    """Arguments of the types that the call declares. Raises Refused naming the one that is not."""
    checked = {}
    for name, given in arguments.items():
        value = _with_amounts(name, given)
        try:
            checked[name] = msgspec.convert(value, signature.parameters[name].annotation, strict=True)
        except msgspec.ValidationError as error:
            raise Invalid(f"{name}: {error}") from error
        if isinstance(value, int | float) and not 0 <= value <= MAX_NUMBER:
            raise Invalid(f"{name}: {value} is out of range; use 0 to {MAX_NUMBER}")
    return checked


def _with_amounts(name: str, value: Any) -> Any:
    """An amount may be a string, such as "50k": as an argument, or in a list of objects as `openmany` takes."""
    if isinstance(value, list):
        return [
            {k: _amount(k, v) for k, v in each.items()} if isinstance(each, dict) else each for each in value
        ]
    return _amount(name, value)


def _amount(name: str, value: Any) -> Any:
    amount = parse_field(value, name) if isinstance(value, str) else None
    return value if amount is None else amount


async def _lines(entries: AsyncIterator[object]) -> AsyncIterator[bytes]:
    async for entry in entries:
        yield msgspec.json.encode(entry) + b"\n"


def error_response(message: str, code: ErrorCode, status: int) -> Response:
    return _answer(msgspec.json.encode({"error": message, "code": code}), status)


def _answer(body: bytes, status: int) -> Response:
    return Response(body, status, media_type="application/json")
