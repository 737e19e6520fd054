"""Baking, listing, checking and revoking macaroons. Error texts are LND's."""

from collections.abc import Iterable

from lndapi.bakery import MacaroonBakery
from lndapi.calls import SERVED, serve
from lndapi.errors import LndError, invalid, request_error
from lndapi.macaroon import CaveatContext
from lndapi.node import HandlerContext, now_s
from lndapi.permissions import ACTIONS, ENTITIES, allows
from lndapi.protos import lightning_pb2 as ln

SUPPORTED = f"supported actions are [{' '.join(ACTIONS)}], supported entities are [{' '.join(ENTITIES)} uri]"


@serve("lnrpc.Lightning.BakeMacaroon", reads="permissions root_key_id allow_external_permissions")
async def bake_macaroon(node: HandlerContext, request: ln.BakeMacaroonRequest) -> ln.BakeMacaroonResponse:
    if not request.permissions:
        raise request_error(
            f"permission list cannot be empty. specify at least one action/entity pair. {SUPPORTED}"
        )
    for permission in () if request.allow_external_permissions else request.permissions:
        _check(permission)
    made = _bakery(node).bake(_texts(request.permissions), request.root_key_id)
    return ln.BakeMacaroonResponse(macaroon=made.hex())


def _check(permission: ln.MacaroonPermission) -> None:
    if permission.entity == "uri":
        if permission.action not in _needed_by_uri():
            raise request_error(
                "invalid permission action, must be an existing URI in the format /package.Service/MethodName"
            )
    elif permission.entity not in ENTITIES:
        raise request_error(f"invalid permission entity. {SUPPORTED}")
    elif permission.action not in ACTIONS:
        raise request_error(f"invalid permission action. {SUPPORTED}")


@serve("lnrpc.Lightning.ListMacaroonIDs")
async def list_macaroon_ids(node: HandlerContext, _: ln.ListMacaroonIDsRequest) -> ln.ListMacaroonIDsResponse:
    return ln.ListMacaroonIDsResponse(root_key_ids=_bakery(node).root_key_ids)


@serve("lnrpc.Lightning.DeleteMacaroonID", reads="root_key_id")
async def delete_macaroon_id(
    node: HandlerContext, request: ln.DeleteMacaroonIDRequest
) -> ln.DeleteMacaroonIDResponse:
    return ln.DeleteMacaroonIDResponse(deleted=_bakery(node).delete(request.root_key_id))


@serve("lnrpc.Lightning.ListPermissions")
async def list_permissions(node: HandlerContext, _: ln.ListPermissionsRequest) -> ln.ListPermissionsResponse:
    """Of the calls that are served."""
    answer = ln.ListPermissionsResponse()
    for call in SERVED.values():
        for entity, action in (permission.split(":") for permission in call.permissions):
            answer.method_permissions[call.uri].permissions.add(entity=entity, action=action)
    return answer


@serve(
    "lnrpc.Lightning.CheckMacaroonPermissions",
    reads="macaroon permissions fullMethod check_default_perms_from_full_method",
)
async def check_macaroon_permissions(
    node: HandlerContext, request: ln.CheckMacPermRequest
) -> ln.CheckMacPermResponse:
    """As in LND, an IP caveat is compared with the caller's address."""
    needed, uri = _texts(request.permissions), request.fullMethod
    if request.check_default_perms_from_full_method:
        cannot = "cannot check default permissions from full method"
        if needed:
            raise request_error(f"{cannot} and from provided permission list at the same time")
        if not uri:
            raise request_error(f"{cannot} without providing the full method name")
        if not (needed := _needed_by_uri().get(uri, ())):
            raise request_error(f"no permissions found for full method {uri}")
    try:
        held = _bakery(node).permissions(request.macaroon, CaveatContext(now_s(), node.client_host))
    except LndError as error:
        raise invalid(error.text) from error
    if not allows(held, uri, needed):
        raise invalid("permission denied")
    return ln.CheckMacPermResponse(valid=True)


def _texts(permissions: Iterable[ln.MacaroonPermission]) -> tuple[str, ...]:
    return tuple(f"{each.entity}:{each.action}" for each in permissions)


def _bakery(node: HandlerContext) -> MacaroonBakery:
    assert node.bakery is not None
    return node.bakery


def _needed_by_uri() -> dict[str, tuple[str, ...]]:
    return {call.uri: call.permissions for call in SERVED.values() if call.permissions}
