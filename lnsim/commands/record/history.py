"""Reads a node's forwarding history: ours by its HTTP API, and LND's by REST."""

import json
import ssl
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from msgspec import Struct

from node.access.command_client import CommandClient
from node.errors import Refused

US, NS = 1_000_000, 1_000_000_000
PAGE = 10_000  # forwards of one answer
MAX_FORWARDS = 1_000_000  # a busy node's month; more would say nothing new
ANSWER_S = 60.0

Progress = Callable[[int], None]


class RecordedForward(Struct, frozen=True):
    at_s: float
    in_channel: str
    out_channel: str
    msat: int


class LndRestAccess(Struct, frozen=True):
    """The URL, macaroon and certificate of an LND."""

    url: str
    macaroon: Path
    certificate: Path


def from_node(node: CommandClient, since_s: float, progress: Progress) -> list[RecordedForward]:
    """The oldest first. Raises Refused."""

    def pages() -> Iterator[list[RecordedForward]]:
        after = int(since_s * US)  # forwards are numbered by when they ended
        while page := node.forwards(after=after, count=PAGE):
            yield [
                RecordedForward(
                    each["ended_s"], each["in_channel"] or "", each["out_channel"] or "", each["out_msat"]
                )
                for each in page
            ]
            after = page[-1]["number"]

    return _gathered(pages(), progress)


def from_lnd(lnd: LndRestAccess, since_s: float, progress: Progress) -> list[RecordedForward]:
    """The oldest first. Raises Refused."""

    def pages() -> Iterator[list[RecordedForward]]:
        offset = 0
        while True:
            wanted = {"start_time": str(int(since_s)), "index_offset": offset, "num_max_events": PAGE}
            answer = _asked(lnd, "/v1/switch", wanted)
            events = answer.get("forwarding_events") or []
            if not events:
                return
            yield [_forward(event) for event in events]
            offset = int(answer["last_offset_index"])

    return _gathered(pages(), progress)


def _forward(event: dict[str, Any]) -> RecordedForward:
    at_s = int(event["timestamp_ns"]) / NS
    return RecordedForward(at_s, event["chan_id_in"], event["chan_id_out"], int(event["amt_out_msat"]))


def _gathered(pages: Iterator[list[RecordedForward]], progress: Progress) -> list[RecordedForward]:
    found: list[RecordedForward] = []
    for page in pages:
        found += page
        progress(len(found))
        if len(found) >= MAX_FORWARDS:
            break
    return found


def _asked(lnd: LndRestAccess, path: str, wanted: dict[str, Any]) -> dict[str, Any]:
    if not lnd.url.startswith("https://"):
        raise Refused(f"--lnd {lnd.url}: write https://HOST:8080, where LND's REST API listens")
    try:
        macaroon = lnd.macaroon.expanduser().read_bytes().hex()
    except OSError as error:
        raise Refused(f"--macaroon {lnd.macaroon}: {error.strerror}; name LND's readonly.macaroon") from error
    try:
        context = ssl.create_default_context(cafile=str(lnd.certificate.expanduser()))
    except (OSError, ssl.SSLError) as error:
        raise Refused(
            f"--tls-cert {lnd.certificate}: {error.strerror or error}; name LND's tls.cert"
        ) from error
    request = urllib.request.Request(  # noqa: S310 - https, see above
        lnd.url.rstrip("/") + path, json.dumps(wanted).encode(), {"Grpc-Metadata-macaroon": macaroon}
    )
    try:
        with urllib.request.urlopen(request, timeout=ANSWER_S, context=context) as response:  # noqa: S310 - as above
            answer: dict[str, Any] = json.loads(response.read())
    except (OSError, ValueError) as error:
        raise Refused(
            f"--lnd {lnd.url}: {error}; is it LND's REST API, and the macaroon one of its own?"
        ) from error
    return answer
