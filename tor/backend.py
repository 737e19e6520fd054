"""Tells the node's backend, by its HTTP API, to announce or withdraw the onion address. Blocking."""

import http.client
import ssl
from functools import partial
from pathlib import Path

from msgspec import Struct

from node.rpc import blocking
from node.rpc.errors import ApiError, InvalidArgument, UnexpectedAnswer, Unreachable
from node.rpc.protocol import ApiAccess, ApiEndpoint
from node.schema.api import BlockingApi
from tor.config import BackendApiConfig, first_line
from tor.errors import PermanentError, TransientError

TIMEOUT_S = 5.0  # of each step: connecting, TLS, the answer
STEPS = 3
MAX_ANSWER = 65_536  # bytes
MAX_SAID = 400  # characters of a backend's error that we repeat
CALL = BlockingApi.onion_address.name
OTHERS_RIGHTS = 0o007


class AnnounceResponse(Struct, frozen=True):
    """`announced`: whether the backend announces the address now; `api`: which one said so."""

    api: str
    announced: bool


def limit_s(settings: BackendApiConfig) -> float:
    """The longest that `announce_to_leader` can take, however slowly the backends answer."""
    return STEPS * TIMEOUT_S * len(settings.apis)


def announce_to_leader(
    settings: BackendApiConfig, address: str, *, announce: bool, first: str = ""
) -> AnnounceResponse:
    """Send the request to the leader, trying `first` first. Raises TransientError with each backend's error."""
    said = []
    for api in sorted(settings.apis, key=lambda each: each != first):
        try:
            return AnnounceResponse(api, ask(settings, api, address, announce=announce))
        except (PermanentError, TransientError) as error:
            said.append(str(error))
    raise TransientError("; ".join(said))


def ask(settings: BackendApiConfig, api: str, address: str = "", *, announce: bool) -> bool:
    """Whether this backend announces the address now; without one nothing is changed.

    Raises TransientError if nobody answers, and PermanentError for what the operator has to fix.
    """
    node = BlockingApi(partial(_call, settings, api))
    return node.onion_address(address=address, announce=announce)["announced"]


def _call(settings: BackendApiConfig, api: str, name: str, /, **arguments: object) -> object:
    endpoint = _endpoint(settings, api)
    try:
        answer = blocking.call(endpoint, name, arguments, TIMEOUT_S, MAX_ANSWER)
    except ApiError as error:
        explain = _refused if error.status else _unanswered
        raise explain(settings, api, error) from error
    if not isinstance(answer, dict):
        raise _no_backend(api)
    if not isinstance(answer.get("announced"), bool):
        raise PermanentError(f"{api}: answers with status 200, but without `announced`; fix backend.api")
    return answer


def _endpoint(settings: BackendApiConfig, api: str) -> ApiEndpoint:
    try:
        return ApiEndpoint(ApiAccess(api, _password(settings), settings.authority), "backend.api")
    except InvalidArgument as error:
        if not isinstance(cause := error.__cause__, OSError):
            raise PermanentError(str(error)) from error
        why = "holds no certificate" if isinstance(cause, ssl.SSLError) else cause.strerror
        raise PermanentError(
            f"backend.authority: {settings.authority}: {why}; copy the authority.pem of `lnnode certs` there"
        ) from error


def _password(settings: BackendApiConfig) -> str:
    if not settings.password_file:
        return ""
    path, field = settings.password_file, "backend.password_file"
    secret = first_line(path, field)
    try:
        mode = Path(path).stat().st_mode
    except OSError as error:  # it went away meanwhile
        raise PermanentError(f"{field}: {path}: {error.strerror}") from error
    if mode & OTHERS_RIGHTS:
        raise PermanentError(f"{field}: {path}: everybody here can read it; chmod 640 {path}")
    return secret


def _unanswered(settings: BackendApiConfig, api: str, error: ApiError) -> PermanentError | TransientError:
    match cause := error.__cause__ or error:
        case ssl.SSLCertVerificationError():
            return PermanentError(
                f"{api}: its certificate is not a backend's of this authority ({cause.verify_message}); "
                "backend.authority has to be the authority.pem of that backend's certificate"
            )
        case ssl.SSLError():
            why = (cause.reason or "hangs up").lower().replace("_", " ")
            return PermanentError(
                f"{api}: no TLS there ({why}); set api_tls at the backend, or fix backend.api"
            )
        case TimeoutError():
            return TransientError(f"{api}: nobody answers within {TIMEOUT_S:g} s")
        case http.client.HTTPException() if not settings.authority and not api.startswith("unix:"):
            return PermanentError(f"{api}: no HTTP there; if the backend has api_tls, set backend.authority")
    why = getattr(cause, "strerror", None) or str(cause) or type(cause).__name__
    return TransientError(f"{api}: nobody answers ({why})")


def _refused(settings: BackendApiConfig, api: str, error: ApiError) -> PermanentError | TransientError:
    if isinstance(error, UnexpectedAnswer):
        return _no_backend(api)
    if isinstance(error, Unreachable):  # a standby
        return TransientError(f"{api}: {str(error)[:MAX_SAID]}")
    if error.status == http.HTTPStatus.UNAUTHORIZED:
        wanted = "the backend's api_onion_password"
        if settings.password_file:
            return PermanentError(f"{api}: wrong password; write {wanted} into {settings.password_file}")
        return PermanentError(
            f"{api}: asks for a password; write {wanted} into a file, for backend.password_file"
        )
    if error.status == http.HTTPStatus.NOT_FOUND:
        return PermanentError(
            f"{api}: knows no call {CALL}: it is of an older release; upgrade the backend, or put the address into "
            "its announce_addresses"
        )
    return PermanentError(f"{api}: {str(error)[:MAX_SAID]}")


def _no_backend(api: str) -> PermanentError:
    return PermanentError(
        f"{api}: is no backend's API; backend.api is what the backend has in its field `api`"
    )
