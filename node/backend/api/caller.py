"""Where the API call that is being handled came from."""

from contextvars import ContextVar

from starlette.requests import Request

LOCAL = "the local socket"
UNKNOWN = "another backend"
FORWARDED = "x-passed-on"  # a header: a backend that no longer leads must not pass such a call on again

# Code in the backend's own process is as trusted as a user of its socket.
ORIGIN = ContextVar("origin", default=LOCAL)


def origin_of(request: Request) -> str:
    """LOCAL for a Unix socket, else the caller's address."""
    if FORWARDED in request.headers:
        return UNKNOWN
    server = request.scope.get("server")
    if server is not None and server[1] is None:
        return LOCAL
    return request.client.host if request.client else "TCP"
