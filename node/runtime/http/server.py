"""Serves an ASGI application over HTTP or HTTPS on the running loop. It installs no signal handlers."""

import asyncio
import socket
import ssl
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from node.config.addresses import join_address, split_address
from node.errors import Refused
from node.rpc.asgi import AsgiServer
from node.runtime import logs
from node.runtime.http.connection_limits import MAX_CALLERS, LimitedHttpProtocol
from node.runtime.private_files import stamps
from node.runtime.socket_files import binding

BACKLOG = 32  # connections accepted at once, before any can be evicted
IDLE_S = 5  # after which a connection without a request is closed


def _leave_for_owner(path: str) -> None:
    """Create the socket file with owner-only permissions. uvicorn keeps those, but makes a new one world-writable."""
    with binding(path), socket.socket(socket.AF_UNIX) as place:
        place.bind(path)


def _bind_socket(host: str, port: int) -> socket.socket:
    """Bound here and not by uvicorn, which ends the process where a port is taken."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        return socket.create_server((host, port), family=family, backlog=BACKLOG)
    except OSError as error:
        raise Refused(f"{join_address(host, port)}: {error.strerror}; choose another address") from error


def _ending_streams(application: Any) -> Any:
    """Wrap an application so that its streamed responses end cleanly when the server stops."""

    async def answering(scope: Any, receive: Any, send: Any) -> None:
        is_open = False

        async def sending(message: Any) -> None:
            nonlocal is_open
            is_open = message["type"] == "http.response.start" or message.get("more_body", False)
            await send(message)

        try:
            await application(scope, receive, sending)
        except asyncio.CancelledError:
            if not is_open:
                raise
            await send({"type": "http.response.body", "body": b""})

    return answering


class _ReloadingTlsContext:
    """Gives each TLS connection the certificate that the files hold now."""

    def __init__(self, certificate: str, key: str) -> None:
        self._files = (certificate, key)
        self._stamps: object = None
        self._context: ssl.SSLContext | None = None

    def __call__(self, connection: Any, _name: str | None, _first: object) -> None:
        if (now := stamps(*self._files)) != self._stamps:
            self._stamps = now
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            try:
                context.load_cert_chain(*self._files)
                self._context = context
            except OSError as error:  # half written, perhaps: what was read before stays in force
                logs.get("tls").error("tls_files_unusable", error=f"{self._files[0]}: {error}")
        if self._context is not None:
            connection.context = self._context


class HttpServer:
    def __init__(
        self,
        application: Any,
        address: str,
        tls: tuple[str, str] | None = None,
        *,
        max_callers: int = MAX_CALLERS,
        idle_s: int = IDLE_S,
        websocket: Callable[[], asyncio.Protocol] | None = None,
    ) -> None:
        """Binds the address at once, or raises Refused. `tls`: the certificate and key files.

        `websocket`: the protocol that takes over a connection on an upgrade, beginning with its request.
        """
        kind, host, port = split_address(address)
        certificate, key = (
            (str(Path(each).expanduser()) for each in tls) if tls and kind == "tcp" else (None, None)
        )
        sockets = None
        self.address = address
        if kind == "unix":
            _leave_for_owner(host)
        else:
            sockets = [_bind_socket(host, port)]
            bound = sockets[0].getsockname()
            self.address = join_address(bound[0], bound[1])
        self._server = AsgiServer(
            _ending_streams(application),
            sockets,
            uds=host if kind == "unix" else None,
            ssl_certfile=certificate,
            ssl_keyfile=key,
            backlog=BACKLOG,
            timeout_keep_alive=idle_s,
            http=partial(LimitedHttpProtocol, max_callers=max_callers),
            ws="none" if websocket is None else lambda **_: websocket(),
            proxy_headers=False,  # or any client on loopback could claim an address by X-Forwarded-For
        )
        self._renewed = _ReloadingTlsContext(certificate, key) if certificate and key else None

    async def start(self) -> None:
        """Returns once it listens. Raises OSError where it can't."""
        await self._server.start()
        if self._server.config.ssl is not None:  # OpenSSL calls it also for clients that name no server
            self._server.config.ssl.sni_callback = self._renewed

    async def stop(self) -> None:
        await self._server.stop()
