"""Asking a running node through its HTTP API, one call at a time; for commands, which may block."""

import base64
import http.client
import json
import os
import re
import socket
import ssl
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from msgspec import Struct

from node.errors import ErrorCode, Invalid, Refused
from node.inputs.addresses import check_address, parse_address
from node.inputs.yaml_files import read_yaml
from node.runtime.config.model import ENVIRONMENT_PREFIX, BackendConfig, load_backend

ANSWER_S = 60.0
MAX_ANSWER_S = 1e6  # a socket's timeout overflows not far above


class Api(Struct, frozen=True):
    """Where a backend's API is. `authority`: the file of who vouches for its certificate, where it speaks TLS."""

    address: str
    password: str = ""
    authority: str = ""


class NobodyAnswers(Refused):
    """No backend is there; nothing was asked."""


class _OverUnixSocket(http.client.HTTPConnection):
    def __init__(self, path: str, timeout_s: float) -> None:
        super().__init__("lnnode", timeout=timeout_s)
        self._path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self._path)


def api_of(config: BackendConfig) -> Api:
    authority = config.tls.authority if config.api_tls else ""
    return Api(config.api_address, config.api_password, authority)


def api_in(path: Path, environment: Mapping[str, str] = os.environ) -> Api:
    """The API of the node that this file configures. Raises Refused.

    The environment may be set for another node, so it gives only what the file leaves out, and never the address.
    """
    raw = read_yaml(path)

    def is_left_out(variable: str) -> bool:
        value: Any = raw
        for key in variable.removeprefix(ENVIRONMENT_PREFIX).lower().split("__"):
            value = value.get(key) if isinstance(value, dict) else None
        return value in (None, "") and variable != f"{ENVIRONMENT_PREFIX}API"

    return api_of(load_backend(path, {name: text for name, text in environment.items() if is_left_out(name)}))


def call(api: Api, name: str, /, *, answer_s: float = ANSWER_S, **arguments: object) -> Any:
    """The answer. Raises NobodyAnswers, and Refused where the node says no."""
    check_address(api.address.strip(), "--api")
    for field, value in (arguments | {"password": api.password}).items():
        if isinstance(value, str) and re.search(r"[\ud800-\udfff]", value):
            raise Invalid(f"{field}: is not UTF-8; set the terminal's encoding and LANG to UTF-8")
    connection = connection_to(api, min(answer_s, MAX_ANSWER_S))
    headers = {}
    if api.password:
        headers["Authorization"] = "Basic " + base64.b64encode(f":{api.password}".encode()).decode()
    is_sent = False
    try:
        connection.connect()
        is_sent = True
        connection.request("POST", f"/{name}", json.dumps(arguments), headers)
        answer = json.loads(connection.getresponse().read())
    except (ConnectionRefusedError, FileNotFoundError) as error:
        raise NobodyAnswers(
            f"no backend answers at {api.address} ({error}); name its API with --api or --config"
        ) from error
    except (OSError, ValueError, http.client.HTTPException) as error:
        problem = f"{api.address}: {error or type(error).__name__}"
        if not is_sent:
            raise Refused(f"{problem}; {_hint(api)}") from error
        hint = "" if isinstance(error, TimeoutError) else f". If no call works: {_hint(api)}"
        raise Refused(
            f"{problem}; `{name}` got no answer and may still take effect, so check before you repeat it{hint}",
            error_code=ErrorCode.OUTCOME_UNKNOWN,
        ) from error
    finally:
        connection.close()
    if isinstance(answer, dict) and "error" in answer:
        raise Refused(str(answer["error"]), error_code=ErrorCode.parse(answer.get("code")))
    return answer


def connection_to(api: Api, answer_s: float) -> http.client.HTTPConnection:
    kind, host, port = parse_address(api.address.strip(), "--api")
    if kind == "unix":
        return _OverUnixSocket(host, answer_s)
    if not api.authority:
        return http.client.HTTPConnection(host, port, timeout=answer_s)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False  # certificates name members, not hosts; OpenSSL asks for that of a server
    try:
        context.load_verify_locations(Path(api.authority).expanduser())
    except OSError as error:
        raise Refused(f"{api.authority}: {error}; name the file authority.pem of `lnnode certs`") from error
    return http.client.HTTPSConnection(host, port, timeout=answer_s, context=context)


def _hint(api: Api) -> str:
    return (
        "check that this CA issued the API's certificate"
        if api.authority
        else "if the API uses TLS, pass --authority FILE"
    )
