"""What the blocking and asynchronous API clients share: address, password, TLS, encoding and errors."""

import base64
import math
import re
import ssl
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import quote

import msgspec
from msgspec import Struct

from node.errors import Invalid
from node.inputs.addresses import check_address, expand_home, parse_address
from node.rpc.errors import ApiError, InvalidArgument, OutcomeUnknown, UnexpectedAnswer, Unreachable, refusal

ANSWER_S = 60.0
MAX_ANSWER_S = 1e6  # a socket's timeout overflows not far above
SILENCE_S = 60.0  # of a stream: the node sends a keepalive every 15 s
MAX_ANSWER_BYTES = 256 << 20  # `graphdetails` is tens of megabytes on mainnet
MAX_LINE_BYTES = 1 << 20
STREAM = "application/x-ndjson"
OK = 200

Arguments = Mapping[str, object]

_SURROGATE = re.compile(r"[\ud800-\udfff]")


class ApiAccess(Struct, frozen=True):
    """The address and credentials of a backend's API. `authority` is its CA file, if it uses TLS."""

    address: str
    password: str = ""
    authority: str = ""
    user: str = ""  # the node takes any; bitcoind does not

    def __repr__(self) -> str:
        return f"ApiAccess({self.address!r})"


class ApiEndpoint:
    """A validated `ApiAccess`, ready to connect to."""

    def __init__(self, api: ApiAccess, field: str = "address", connect_s: float | None = None) -> None:
        """`field` names the address in errors. Raises InvalidArgument; its cause is an OSError for the CA file."""
        self.address = api.address.strip()
        self.connect_s = connect_s  # None: as long as for the answer
        try:
            check_address(self.address, field)
            kind, host, self.port = parse_address(self.address)
            self.socket_path = host if kind == "unix" else ""
            uses_tls = api.authority and not self.socket_path
            self._authority = expand_home(api.authority, "authority") if uses_tls else None
        except Invalid as error:
            raise InvalidArgument(str(error)) from None
        self.host = "localhost" if self.socket_path else host or "127.0.0.1"
        self.headers = {"Content-Type": "application/json"}
        if api.password or api.user:
            _check("password", api.password)
            login = base64.b64encode(f"{api.user}:{api.password}".encode()).decode()
            self.headers["Authorization"] = f"Basic {login}"
        self._stamp: object = None
        self._tls: ssl.SSLContext | None = None
        try:
            self._load_authority()
        except OSError as error:
            raise InvalidArgument(
                f"{api.authority}: {error}; name the file authority.pem of `lnnode certs`"
            ) from error

    @property
    def tls(self) -> ssl.SSLContext | None:
        """Follows the CA file, which changes when the node rotates its CA."""
        with suppress(OSError):  # half written, perhaps: what was read before stays in force
            self._load_authority()
        return self._tls

    def _load_authority(self) -> None:
        if self._authority is None:
            return
        status = self._authority.stat()
        if (stamp := (status.st_ctime_ns, status.st_size, status.st_ino)) != self._stamp:
            self._stamp, self._tls = stamp, _context(self._authority)

    def unreachable(self, error: BaseException) -> Unreachable:
        return Unreachable(f"{self.address}: {_describe_error(error)}")

    def unanswered(self, path: str, error: BaseException) -> OutcomeUnknown:
        return OutcomeUnknown(
            f"{self.address}: {_describe_error(error)}; `{path[1:]}` got no answer and may still take effect, "
            "so check before you repeat it"
        )

    def too_long(self, status: int, max_bytes: int) -> UnexpectedAnswer:
        return UnexpectedAnswer(f"{self.address}: the answer is longer than {max_bytes} bytes", status=status)

    def decoded(self, status: int, body: bytes) -> Any:
        """An answer, or a line of a stream. Raises ApiError."""
        try:
            answer = msgspec.json.decode(body)
        except (ValueError, RecursionError):
            raise self._foreign(status, body) from None
        if status == OK:
            return answer
        if not isinstance(answer, dict):
            raise self._foreign(status, body)
        raise refusal(str(answer.get("error", f"status {status}")), str(answer.get("code") or ""), status)

    def _foreign(self, status: int, body: bytes) -> ApiError:
        return UnexpectedAnswer(
            f"{self.address}: is not a node's API: it answers {body[:80]!r} with status {status}",
            status=status,
        )


def request(name: str, arguments: Arguments) -> tuple[str, bytes]:
    """Path and body of a call. Raises InvalidArgument."""
    for field, value in arguments.items():
        _check(field, value)
    try:
        return f"/{quote(name, safe='')}", msgspec.json.encode(arguments)
    except (TypeError, ValueError) as error:
        raise InvalidArgument(f"{name!r}: {error}; arguments must be JSON values") from None


def check_not_streamed(path: str, content_type: str) -> None:
    """Reject a streamed response, since the call would wait for its end."""
    if content_type == STREAM:
        raise InvalidArgument(f"{path[1:]}: is a stream; read it with `stream`")


def _check(field: str, value: object) -> None:
    if isinstance(value, str) and not value.isascii() and _SURROGATE.search(value):
        raise InvalidArgument(f"{field}: is not UTF-8; set the terminal's encoding and LANG to UTF-8")
    if isinstance(value, float) and not math.isfinite(value):  # it would be sent as null
        raise InvalidArgument(f"{field}: {value} is out of range; use a finite number")


def _context(authority: Path) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False  # certificates name members, and only a backend's is valid for a server
    context.load_verify_locations(authority)
    return context


def _describe_error(error: BaseException) -> str:
    return str(error) or ("timed out" if isinstance(error, TimeoutError) else type(error).__name__)
