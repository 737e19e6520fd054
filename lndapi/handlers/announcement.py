"""LND's UpdateNodeAnnouncement. It changes the node's stored settings, so unlike in LND a restart keeps the change."""

import re
from collections.abc import Sequence

from lndapi.calls import serve
from lndapi.errors import request_error
from lndapi.node import HandlerContext
from lndapi.protos import lightning_pb2 as ln
from lndapi.protos import peers_pb2

COLOR = re.compile(r"#[0-9a-fA-F]{6}")
HAS_PORT = re.compile(r"(\[.*\]|[^:]*):\d+")
DEFAULT_PORT = 9735


@serve(
    "peersrpc.Peers.UpdateNodeAnnouncement",
    reads="alias color address_updates",
    refuses={
        "feature_updates": "the node announces only features that it has; see the settings under `features`"
    },
)
async def update_node_announcement(
    node: HandlerContext, request: peers_pb2.NodeAnnouncementUpdateRequest
) -> peers_pb2.NodeAnnouncementUpdateResponse:
    if request.color and not COLOR.fullmatch(request.color):
        raise request_error(
            "unable to parse color: color must be specified using a hexadecimal value in the form #RRGGBB"
        )
    settings, info = await node.api.getconfig(), await node.api.getinfo()
    values: dict[str, object] = {}
    ops = []
    if request.color and request.color.lower() != info["color"]:
        values["color"] = request.color[1:].lower()
        red, green, blue = bytes.fromhex(request.color[1:])
        ops.append(ln.Op(entity="color", actions=[f"changed to {{{red} {green} {blue} 0}}"]))
    if request.alias and request.alias != info["alias"]:
        values["alias"] = request.alias
        ops.append(ln.Op(entity="alias", actions=[f"changed to {request.alias}"]))
    if request.address_updates:
        before = list(settings["values"].get("announce_addresses", ()))
        after = values["announce_addresses"] = _updated(before, info["addresses"], request.address_updates)
        actions = [f"{address} removed" for address in before if address not in after]
        actions += [f"{address} added" for address in after if address not in before]
        ops.append(ln.Op(entity="addresses", actions=actions))
    if not values:
        raise request_error("unable to detect any new values to update the node announcement")
    await node.api.setconfig(values=values, if_version=settings["version"], author="lnd-api")
    return peers_pb2.NodeAnnouncementUpdateResponse(ops=ops)


def _updated(
    configured: list[str], announced: list[str], updates: Sequence[peers_pb2.UpdateAddressAction]
) -> list[str]:
    """Raises LndError."""
    added = [_with_port(update.address) for update in updates if update.action == peers_pb2.ADD]
    removed = [_with_port(update.address) for update in updates if update.action == peers_pb2.REMOVE]
    for address in removed:
        if address in added:
            raise request_error(
                f"error trying to update node addresses: invalid updates for removing AND adding {address}"
            )
        if address in announced and address not in configured:
            raise request_error(
                f"address_updates: {address} is announced by `lntor`; stop that to withdraw it"
            )
    return [address for address in dict.fromkeys([*configured, *added]) if address not in removed]


def _with_port(address: str) -> str:
    if HAS_PORT.fullmatch(address):
        return address
    return f"[{address.strip('[]')}]:{DEFAULT_PORT}" if ":" in address else f"{address}:{DEFAULT_PORT}"
