"""The HTTP server of the API: POST /CALL with a JSON object of arguments. It checks passwords and arguments."""

import asyncio
import base64
import contextlib
import hmac
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from enum import StrEnum
from functools import cache, partial
from typing import Any, NamedTuple

import msgspec
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse
from starlette.routing import Route

from node.backend.api.caller import ORIGIN, UNKNOWN, origin_of
from node.backend.api.chunked import encode_json, entries_of, json_response
from node.backend.api.commands import READS, Commands
from node.backend.api.database_guard import Outage, database_deadline
from node.backend.api.wait_alarms import start_alarm
from node.errors import AlreadyDone, DoesNotExist, ErrorCode, Invalid, Refused
from node.inputs.amounts import parse_field, parse_signed_sat
from node.runtime import logs
from node.runtime.batched_iteration import GIVE_WAY, free_in_batches
from node.runtime.gc_freeze import without_full_collections
from node.runtime.http.body import read_body
from node.runtime.release import release
from node.schema import openapi
from node.schema.api import CALLS, calls_with
from node.schema.call import Permission
from node.schema.limits import MAX_MSAT, SignedSat

# With the server's 64 connections, this allows 64 guesses a second.
WRONG_PASSWORD_S = 1.0

# The HTTP status of a refusal; any other is 400.
REFUSALS: dict[type[Refused], int] = {DoesNotExist: 404, AlreadyDone: 409}

OPENAPI = "openapi.json"  # served to every valid password
ALLOWANCE_CALLS = calls_with(Permission.READ, Permission.SPEND)
ONION_CALLS = calls_with(Permission.ONION)

log = logs.get("api")


class Rights(StrEnum):
    """Which password a caller gave. A standby sends the value to the leader."""

    ALL = "all"
    READ = "read"
    ONION = "onion"
    ALLOWANCE = "allowance"


class Passwords:
    def __init__(self, password: str, read: str, onion: str, allowance: str) -> None:
        """Without `password` everybody has all rights. Any other that is empty gives none."""
        self._of = {Rights.ALL: password, Rights.READ: read, Rights.ONION: onion, Rights.ALLOWANCE: allowance}

    async def rights(self, request: Request) -> Rights | None:
        """None for a missing or wrong password. A wrong one is answered after a delay."""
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


class Access(NamedTuple):
    """The calls that a password authorizes, and the commands that run them."""

    calls: Collection[str]
    commands: Commands


class AllowanceAccess(NamedTuple):
    """The allowance's password, and the commands that pay within the allowance."""

    password: str
    commands: Commands


class ApiServer:
    """The ASGI application. Every request gets a JSON answer, also after an internal error."""

    def __init__(
        self,
        commands: Commands,
        password: str,
        read_password: str = "",
        onion_password: str = "",
        calls: Collection[str] = CALLS,
        *,
        limited: AllowanceAccess | None = None,
    ) -> None:
        """`password` authorizes `calls`, and without one everybody may make them. See `Permission` for the others."""
        self._passwords = Passwords(
            password, read_password, onion_password, limited.password if limited else ""
        )
        self._access = {
            Rights.ALL: Access(calls, commands),
            Rights.READ: Access(READS, commands),
            Rights.ONION: Access(ONION_CALLS, commands),
        }
        if limited is not None:
            self._access[Rights.ALLOWANCE] = Access(ALLOWANCE_CALLS, limited.commands)
        self.starting: Callable[[], str] | None = None  # until the backend has started: what it waits for
        self.outage: Outage = lambda: None
        self.give_way: Callable[[], Awaitable[None]] | None = None
        self._large_result = asyncio.Lock()

    @property
    def application(self) -> Starlette:
        return Starlette(routes=[Route("/{name}", self._answer, methods=["GET", "POST"])])

    async def _answer(self, request: Request) -> Response:
        if (rights := await self._passwords.rights(request)) is None:
            return error_response("unauthorized", ErrorCode.UNAUTHORIZED, 401)
        name = request.path_params["name"]
        return await self.answer(rights, name, partial(read_body, request), origin_of(request))

    async def answer(
        self, rights: Rights, name: str, body: Callable[[], Awaitable[bytes]], origin: str = ""
    ) -> Response:
        """To a caller whose password was checked, here or by a standby."""
        token, priority = (
            ORIGIN.set(origin or UNKNOWN),
            GIVE_WAY.set(self.give_way if name in READS else None),
        )
        try:
            is_large = name in CALLS and CALLS[name].is_large
            with without_full_collections() if is_large else contextlib.nullcontext():
                return await self._dispatch(rights, name, body)
        finally:
            ORIGIN.reset(token)
            GIVE_WAY.reset(priority)

    async def _dispatch(self, rights: Rights, name: str, body: Callable[[], Awaitable[bytes]]) -> Response:
        if name == OPENAPI:
            return _answer(_openapi(), 200)
        access = self._access[rights]
        if name not in CALLS:
            return error_response(f"no such call; there are: {', '.join(CALLS)}", ErrorCode.UNKNOWN_CALL, 404)
        if name not in access.calls:
            opens = "only reads" if access.calls is READS else f"opens only {', '.join(sorted(access.calls))}"
            return error_response(
                f"{name}: this password {opens}; use api_password", ErrorCode.FORBIDDEN, 403
            )
        if self.starting is not None:
            return _while_starting(name, self.starting())
        try:
            arguments = self._arguments(await body(), name)
            async with (
                database_deadline(name, self.outage),
                self._large_result if CALLS[name].is_large else contextlib.nullcontext(),
            ):
                found = await getattr(access.commands, name)(**arguments)
                if isinstance(found, AsyncIterator):
                    return StreamingResponse(_lines(found), media_type="application/x-ndjson")
                encoded, entries = await encode_json(found), entries_of(found)
                del found
                await free_in_batches(entries)
                return json_response(encoded)
        except Refused as error:
            return error_response(str(error), error.error_code, REFUSALS.get(type(error), 400))
        except asyncio.CancelledError:  # the server stops, and cancels the calls that are waiting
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
            CALLS[name].signature.bind(**arguments)
        except TypeError as error:
            wanted = ", ".join(CALLS[name].signature.parameters) or "no arguments"
            raise Invalid(f"{name}: {error}; it takes: {wanted}") from error
        return _check_arguments(CALLS[name].signature, arguments)

    async def access(self, request: Request) -> Access | None:
        """None for a missing or wrong password."""
        rights = await self._passwords.rights(request)
        return None if rights is None else self._access[rights]


@cache
def _openapi() -> bytes:
    return msgspec.json.encode(openapi.document(release()))


def _while_starting(name: str, why: str) -> Response:
    alarm = start_alarm(why).info
    if name == "alarms":
        return _answer(msgspec.json.encode([alarm]), 200)
    return error_response(f"{name}: {alarm['text']}; {alarm['remedy']}", ErrorCode.STARTING, 503)


def _check_arguments(signature: inspect.Signature, arguments: dict[str, Any]) -> dict[str, Any]:
    """Arguments of the types that the call declares. Raises Refused naming the one that is not."""
    checked = {}
    for name, given in arguments.items():
        declared = signature.parameters[name].annotation
        is_signed = declared is SignedSat
        value = (
            parse_signed_sat(given, name)
            if is_signed and isinstance(given, str)
            else _with_amounts(name, given)
        )
        try:
            checked[name] = msgspec.convert(value, declared, strict=True)
        except msgspec.ValidationError as error:
            raise Invalid(f"{name}: {error}") from error
        if isinstance(value, int | float) and not is_signed and not 0 <= value <= MAX_MSAT:
            raise Invalid(f"{name}: {value} is out of range; use 0 to {MAX_MSAT}")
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
