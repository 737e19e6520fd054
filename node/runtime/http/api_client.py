"""The API client of `lnnode`'s commands: found from a configuration, with errors that name their options."""

import os
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

from node.config.loading import ENVIRONMENT_PREFIX, load_backend
from node.config.model import BackendConfig
from node.errors import ErrorCode, Refused
from node.inputs.yaml_files import read_yaml
from node.rpc import blocking
from node.rpc.clocks import SET_THE_CLOCK, is_about_dates
from node.rpc.errors import InvalidArgument, OutcomeUnknown, UnexpectedAnswer, Unreachable
from node.rpc.failover import ApiEndpoints
from node.rpc.protocol import ANSWER_S, ApiAccess
from node.runtime.periodic_thread import since_boot_s
from node.schema.api import BlockingApi

__all__ = [
    "ApiAccess",
    "BackendUnreachable",
    "api_in",
    "api_of",
    "backend_at",
    "call",
    "config_in",
    "if_known",
]

T = TypeVar("T")


class BackendUnreachable(Refused):
    """No backend is listening, so the call was not made."""


def api_of(config: BackendConfig) -> ApiAccess:
    authority = config.tls.authority if config.api_tls else ""
    return ApiAccess(config.api_address, config.api_password, authority)


def api_in(path: Path, environment: Mapping[str, str] = os.environ) -> ApiAccess:
    """The API of the node that this file configures. Raises Refused."""
    return api_of(config_in(path, environment))


def config_in(path: Path, environment: Mapping[str, str] = os.environ) -> BackendConfig:
    """Raises Refused.

    The environment may be set for another node, so it gives only what the file leaves out, and never the address.
    """
    raw = read_yaml(path)

    def is_left_out(variable: str) -> bool:
        value: Any = raw
        for key in variable.removeprefix(ENVIRONMENT_PREFIX).lower().split("__"):
            value = value.get(key) if isinstance(value, dict) else None
        return value in (None, "") and variable != f"{ENVIRONMENT_PREFIX}API"

    return load_backend(path, {name: text for name, text in environment.items() if is_left_out(name)})


def call(api: ApiAccess, name: str, /, *, answer_s: float = ANSWER_S, **arguments: object) -> Any:
    """Make a call and return its result. Raises BackendUnreachable, or Refused if the node refuses."""
    try:
        return blocking.BlockingFailoverClient(ApiEndpoints(api, "--api"), since_boot_s).call(
            name, arguments, answer_s
        )
    except Unreachable as error:
        if error.__cause__ is None:  # a standby's answer, or the failures of several addresses
            raise BackendUnreachable(str(error), error_code=error.error_code) from error
        if isinstance(cause := error.__cause__, ConnectionRefusedError | FileNotFoundError):
            raise BackendUnreachable(
                f"no backend answers at {api.address} ({cause}); name its API with --api or --config"
            ) from error
        raise Refused(f"{error}; {SET_THE_CLOCK if is_about_dates(cause) else _hint(api)}") from error
    except InvalidArgument as error:
        if error.error_code is not ErrorCode.UNKNOWN_CALL:
            raise
        raise InvalidArgument(
            f"the backend has no such call as `{name}`, so it runs an older release than this command; "
            "`lnnode upgrade --check` shows what is left to upgrade",
            code=error.code,
            status=error.status,
        ) from error
    except OutcomeUnknown as error:
        is_the_nodes = error.status and not isinstance(error, UnexpectedAnswer)
        if is_the_nodes or isinstance(error.__cause__, TimeoutError):
            raise
        raise OutcomeUnknown(f"{error}. If no call works: {_hint(api)}") from error


def backend_at(api: ApiAccess, answer_s: float = ANSWER_S) -> BlockingApi:
    """The declared calls, which raise as `call` does."""
    return BlockingApi(partial(call, api, answer_s=answer_s))


def if_known(declared: Callable[[], T]) -> T | None:
    """The result of a call, or None from a backend whose release lacks it."""
    try:
        return declared()
    except Refused as error:
        if error.error_code is not ErrorCode.UNKNOWN_CALL:
            raise
    return None


def _hint(api: ApiAccess) -> str:
    return (
        "check that this CA issued the API's certificate"
        if api.authority
        else "if the API uses TLS, pass --authority FILE"
    )
