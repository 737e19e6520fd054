"""One GET request to the admin listener of a process."""

import http.client
from contextlib import closing

from node.config.addresses import join_address, split_address
from node.errors import Refused
from node.rpc.blocking import connection_to
from node.rpc.protocol import ApiAccess, ApiEndpoint

TIMEOUT_S = 3.0
MAX_ANSWER_BYTES = 65_536
MAX_SHOWN = 300
WILDCARDS = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104 - read, not bound


class ProbeFailed(Refused):
    """No answer, or one with a status other than 200."""


def get(address: str, path: str, timeout_s: float = TIMEOUT_S) -> bytes:
    """Raises ProbeFailed."""
    if not address:
        raise ProbeFailed("it has no admin listener")
    try:
        with closing(connection_to(ApiEndpoint(ApiAccess(dialable(address))), timeout_s)) as connection:
            connection.request("GET", path)
            answer = connection.getresponse()
            body = answer.read(MAX_ANSWER_BYTES)
    except (OSError, ValueError, http.client.HTTPException) as error:
        raise ProbeFailed(f"{address}: {getattr(error, 'strerror', None) or error}") from error
    if answer.status != http.HTTPStatus.OK:
        raise ProbeFailed(
            printable("; ".join(body.decode(errors="replace").splitlines()))[:MAX_SHOWN]
            or f"HTTP {answer.status}"
        )
    return body


def is_alive(address: str) -> bool:
    try:
        get(address, "/healthz")
    except ProbeFailed:
        return False
    return True


def dialable(address: str) -> str:
    """Loopback in place of a wildcard address."""
    _, host, port = split_address(address)
    return join_address(WILDCARDS[host], port) if host in WILDCARDS else address


def printable(text: str) -> str:
    """Replace control characters, so that another host's text cannot control the terminal."""
    return "".join(each if each.isprintable() else "?" for each in text)
