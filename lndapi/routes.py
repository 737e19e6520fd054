"""Matches a URL to an RPC method, by the rules of grpc-gateway, LND's REST proxy.

A path is matched segment by segment, and a variable takes any one segment, also an empty one. Nothing is redirected.
"""

from collections.abc import Iterable
from typing import NamedTuple

from lndapi.calls import RpcMethod
from lndapi.errors import GrpcCode, LndError
from lndapi.unserved import UNSERVED, UnservedCall


class RestMatch(NamedTuple):
    call: RpcMethod
    variables: dict[str, str]  # by the dotted path of a request field


class RestRouter:
    def __init__(self, calls: Iterable[RpcMethod]) -> None:
        places: list[tuple[str, str, RpcMethod | UnservedCall]] = [
            *((method, path, call) for call in calls for method, path in call.places),
            *((call.verb, call.path, call) for call in UNSERVED),
        ]
        places.sort(key=lambda place: place[1].count("{"))  # literal segments match before variables
        self._by_length: dict[int, list[tuple[str, list[str], RpcMethod | UnservedCall]]] = {}
        for method, path, call in places:
            pattern = path.split("/")
            self._by_length.setdefault(len(pattern), []).append((method, pattern, call))

    def find(self, method: str, path: str) -> RestMatch:
        """`path` is unescaped. Raises LndError."""
        segments, is_known = path.split("/"), False
        for allowed, pattern, call in self._by_length.get(len(segments), ()):
            pairs = list(zip(pattern, segments, strict=True))
            if all(wanted == given or wanted.startswith("{") for wanted, given in pairs):
                if allowed == method:
                    if isinstance(call, UnservedCall):
                        raise call.refusal
                    return RestMatch(
                        call, {name[1:-1]: given for name, given in pairs if name.startswith("{")}
                    )
                is_known = True
        raise (
            LndError(GrpcCode.UNIMPLEMENTED, "Method Not Allowed")
            if is_known
            else LndError(GrpcCode.NOT_FOUND, "Not Found")
        )
