"""The web dashboard: its three static files, and the API calls that it makes.

A browser sends a password by itself once it knows it, also when another site asks it to. So calls need a header that
only our own page may add; other sites would have to ask us first, and we don't answer.
"""

from importlib import resources
from typing import Any

from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Mount, Route
from starlette.types import Receive, Scope, Send

from node.backend.api.commands import READS, Commands
from node.backend.api.server import ApiServer
from node.config.web import WebConfig
from node.errors import ErrorCode, Refused

CONTROLS = frozenset({"drain", "undrain", "createoffer", "disableoffer"})
SPLICES = frozenset({"splice", "bumpsplice"})
HEADER, HEADER_VALUE = b"x-asked-by", b"page"
FILES = {"": "text/html", "page.css": "text/css", "page.js": "text/javascript"}
HEADERS = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; "
    "connect-src 'self'; img-src data:; frame-ancestors 'none'; form-action 'none'; base-uri 'none'",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
    "Cache-Control": "no-cache",
}


class _PageCommands(Commands):
    """The dashboard's password must not be enough to take funds from the node, or to burn them as fees."""

    def __init__(self, commands: Commands) -> None:
        self._commands = commands

    async def call(self, name: str, /, **arguments: Any) -> Any:
        for field in ("address", "feerate_per_kw", "max_fee_sat") if name in SPLICES else ():
            if arguments.get(field):
                raise Refused(
                    f"{field}: the dashboard cannot set it; use `lnnode splice`",
                    error_code=ErrorCode.FORBIDDEN,
                )
        return await getattr(self._commands, name)(**arguments)


class WebPage:
    def __init__(self, commands: Commands, web: WebConfig) -> None:
        self._web = web
        calls = READS.union(CONTROLS if web.controls else (), SPLICES if web.splices else ())
        self._api = ApiServer(_PageCommands(commands), web.password, calls=calls)
        self._calls = self._api.application

    @property
    def application(self) -> Starlette:
        files = [Route(f"/{name}", self._file) for name in FILES]
        return Starlette(routes=[*files, Route("/settings.json", self._settings), Mount("/call", self._call)])

    async def _call(self, scope: Scope, receive: Receive, send: Send) -> None:
        if dict(scope["headers"]).get(HEADER) != HEADER_VALUE:
            await Response("asked by another page", 403)(scope, receive, send)
            return
        await self._calls(scope, receive, send)

    async def _file(self, request: Request) -> Response:
        if await self._api.access(request) is None:  # the browser asks its user, and tells the calls too
            return Response("a password is needed", 401, {"WWW-Authenticate": 'Basic realm="lnnode"'})
        name = request.url.path.lstrip("/")
        text = resources.files(__package__).joinpath("web", name or "index.html").read_text()
        return Response(text, headers=HEADERS, media_type=FILES[name])

    async def _settings(self, request: Request) -> Response:
        return JSONResponse({"controls": self._web.controls, "splices": self._web.splices})
