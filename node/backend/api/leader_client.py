"""Forwards a standby's API call to the leader: over the join port, or in a cluster set up by hand to its API.

Each way returns the answer, or why the call was not delivered. A call that may have arrived is never reported so.
"""

import ipaddress
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, suppress
from urllib.parse import quote

import aiohttp
from msgspec import msgpack
from starlette.responses import Response, StreamingResponse

from node.backend.api.caller import FORWARDED
from node.backend.api.server import Rights, error_response
from node.config.addresses import is_loopback, join_address, split_address
from node.config.model import BackendConfig
from node.config.stored import LeaderApiInfo
from node.errors import ErrorCode, Refused
from node.membership.files import read_roster
from node.membership.host_checks import own_api
from node.rpc import asynchronous
from node.rpc.protocol import STREAM, ApiAccess, ApiEndpoint
from node.runtime.http.forwarding import (
    CONNECT_TIMEOUT_S,
    FAILURES,
    ForwardedRequest,
    ForwardingFrameKind,
    ForwardingStream,
    ForwardingUnsupported,
    LeaderConnector,
    ResponseHead,
)
from node.runtime.tls.mutual import explain

NOT_LEADER = "x-not-leader"  # a header of the answer to a call with FORWARDED
OLDER_RELEASE = "its release takes no forwarded calls; ask it yourself, or upgrade it"


class CannotForward(Refused):
    """The leader cannot be reached in this way, and a retry would not help."""


def outcome_unknown(name: str) -> Response:
    return error_response(
        f"{name}: the leader was lost during the call, which may have taken effect; check before you "
        "repeat it, or repeat it with the same `key`",
        ErrorCode.OUTCOME_UNKNOWN,
        503,
    )


class JoinPortDialler:
    def __init__(self, config: BackendConfig) -> None:
        self._directory = config.cluster.path
        self._dialler = LeaderConnector(self._directory)
        self._last = ""  # the address that answered last

    async def connect(self, held: AsyncExitStack) -> ForwardingStream | str:
        """Raises CannotForward."""
        roster, failures = read_roster(self._directory), []
        others = [each.join for each in roster.backends if each.name != roster.name] if roster else []
        for address in sorted(others, key=lambda each: each != self._last):
            try:
                frames = await self._dialler.connect(address)
            except ForwardingUnsupported:
                raise CannotForward(OLDER_RELEASE) from None
            except FAILURES as error:
                failures.append(
                    f"{address}: {'it hung up' if isinstance(error, EOFError) else explain(error)}"
                )
                continue
            self._last = address
            held.callback(frames.abort)
            return frames
        return "; ".join(failures) or "no other backend is a member"


async def over_frames(call: ForwardedRequest, frames: ForwardingStream) -> Response:
    async def body() -> AsyncIterator[bytes]:
        while (frame := await frames.receive(ForwardingFrameKind.BODY, ForwardingFrameKind.END))[
            0
        ] is ForwardingFrameKind.BODY:
            yield frame[1]

    try:
        await frames.send(ForwardingFrameKind.CALL, msgpack.encode(call))
        return await _response(
            msgpack.decode((await frames.receive(ForwardingFrameKind.HEAD))[1], type=ResponseHead), body()
        )
    except FAILURES:
        return outcome_unknown(call.name)


def endpoint_of(
    api: LeaderApiInfo | None, config: BackendConfig, rights: Rights, authorization: str
) -> ApiEndpoint:
    """The leader's API as this host reaches it, with the caller's own password. Raises Refused."""
    if api is None:
        raise CannotForward(OLDER_RELEASE)
    if not api.has_password and rights is not Rights.ALL:
        raise CannotForward(
            "it has no api_password, and would give this caller every right; set the same on both"
        )
    kind, host, port = split_address(api.address)
    is_everywhere = kind == "tcp" and _is_unspecified(host)
    if api.host != own_api(config).host and (is_everywhere or is_loopback(api.address)):
        raise CannotForward(
            f"its `api` is {api.address}; ask it yourself, or set that to an address that this host reaches"
        )
    if api.has_tls and not config.tls.authority:
        raise CannotForward("its API uses TLS; set tls.authority on this backend")
    address = join_address("::1" if ":" in host else "127.0.0.1", port) if is_everywhere else api.address
    endpoint = ApiEndpoint(
        ApiAccess(address, authority=config.tls.authority if api.has_tls else ""), "the leader's api"
    )
    endpoint.headers |= {FORWARDED: "1"} | ({"Authorization": authorization} if authorization else {})
    return endpoint


def _is_unspecified(host: str) -> bool:
    try:
        return not host or ipaddress.ip_address(host).is_unspecified
    except ValueError:
        return False


async def over_http(call: ForwardedRequest, endpoint: ApiEndpoint, held: AsyncExitStack) -> Response | str:
    limits = aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_TIMEOUT_S)
    sent = asynchronous.AsyncApiConnection(endpoint).sent(
        None, f"/{quote(call.name, safe='')}", call.body, limits
    )
    try:
        answer = await held.enter_async_context(sent)
        if NOT_LEADER in answer.headers:
            return f"{endpoint.address}: it stands by too"
        return await _response(ResponseHead(answer.status, answer.content_type), answer.content.iter_any())
    except asynchronous.NOT_SENT as error:
        return f"{endpoint.address}: {explain(getattr(error, 'os_error', error))}"
    except asynchronous.FAILURES:
        return outcome_unknown(call.name)


async def _response(head: ResponseHead, body: AsyncIterator[bytes]) -> Response:
    """An answer is passed on only once it is whole, and a stream until it breaks."""

    async def stream() -> AsyncIterator[bytes]:
        with suppress(*FAILURES, *asynchronous.FAILURES):
            async for part in body:
                yield part

    if head.content_type == STREAM:
        return StreamingResponse(stream(), head.status, media_type=STREAM)
    return Response(b"".join([part async for part in body]), head.status, media_type=head.content_type)
