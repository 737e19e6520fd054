"""Serves the web page of `lnsim up --web`, on loopback only.

Commands need the token, which the page takes from its URL's fragment and sends in a header. There is no cookie, so
another site's request carries nothing. Host and Origin are checked too, against DNS rebinding.
"""

import hmac
from collections.abc import Awaitable, Callable
from importlib.resources import files

import msgspec
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from lnsim.devnet.commands import MAX_REQUEST_BYTES, Command, Run
from lnsim.devnet.status import Json
from lnsim.process.ports import LOOPBACK

FILES = {
    "/": ("index.html", "text/html"),
    "/page.js": ("page.js", "text/javascript"),
    "/graph.js": ("graph.js", "text/javascript"),
    "/page.css": ("page.css", "text/css"),
}
HEADERS = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; "
    "img-src data:; frame-ancestors 'none'; base-uri 'none'; form-action 'none'",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
    "Cache-Control": "no-store",
}


def web_application(answer: Callable[[Command], Awaitable[Json]], port: int, token: str) -> Starlette:
    hosts = {f"{LOOPBACK}:{port}", f"localhost:{port}"}

    async def page(request: Request) -> Response:
        if request.headers.get("host") not in hosts:
            return _error(403, "wrong host")
        name, media_type = FILES[request.url.path]
        return Response((files(__package__) / "web" / name).read_bytes(), 200, HEADERS, media_type)

    async def command(request: Request) -> Response:
        host = request.headers.get("host")
        if host not in hosts or request.headers.get("origin", f"http://{host}") != f"http://{host}":
            return _error(403, "only the page itself may send commands")
        if not hmac.compare_digest(
            request.headers.get("authorization", "").encode(), f"Bearer {token}".encode()
        ):
            return _error(
                401, "the token is missing or wrong; open the whole URL that `lnsim up --web` printed"
            )
        body = bytearray()
        async for chunk in request.stream():
            if len(body := body + chunk) > MAX_REQUEST_BYTES:
                return _error(413, f"a command has at most {MAX_REQUEST_BYTES:,} bytes")
        try:
            decoded: Command = msgspec.json.decode(body, type=Command)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            return _json(200, {"error": str(error)})
        if isinstance(decoded, Run) and (decoded.file or decoded.directory):
            return _error(403, "files are run by `lnsim net run`")
        return _json(200, await answer(decoded))

    return Starlette(
        routes=[*(Route(path, page) for path in FILES), Route("/command", command, methods=["POST"])]
    )


def _error(status: int, text: str) -> Response:
    return _json(status, {"error": text})


def _json(status: int, value: Json) -> Response:
    return Response(msgspec.json.encode(value), status, HEADERS, "application/json")
