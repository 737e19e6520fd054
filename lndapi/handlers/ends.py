"""By which channels of ours a payment goes out, and, where it is to ourselves, comes back."""

from lndapi.errors import Code, Failed, wrong
from lndapi.node import Node, View, short_channel_id
from lndapi.protos import router_pb2


async def chosen(node: Node, request: router_pb2.SendPaymentRequest, payee: str) -> dict[str, str]:
    """Arguments of the node's `pay`. Raises Failed for what it can't promise."""
    leaving = request.outgoing_chan_ids or ((request.outgoing_chan_id,) if request.outgoing_chan_id else ())
    if not leaving and not request.last_hop_pubkey and not request.allow_self_payment:
        return {}
    if len(leaving) > 1:
        raise Failed(Code.UNIMPLEMENTED, "outgoing_chan_ids: one, or none")
    channels = await node.ask("channels")
    found = {"out_channel": numbered(channels, leaving[0])["channel_id"]} if leaving else {}
    is_ours = payee == (await node.ask("getinfo"))["node_id"]
    if not is_ours:
        if request.last_hop_pubkey:
            raise Failed(Code.UNIMPLEMENTED, "last_hop_pubkey: for payments to ourselves")
        return found
    if not request.allow_self_payment:
        raise wrong("self-payments not allowed")
    last = request.last_hop_pubkey.hex()
    ways_back = [
        view
        for view in channels
        if view["usable"] and view["channel_id"] != found.get("out_channel") and last in ("", view["node_id"])
    ]
    if not ways_back:
        raise wrong("last_hop_pubkey: no other channel to come back by")
    return {**found, "in_channel": max(ways_back, key=lambda view: view["receivable_msat"])["channel_id"]}


def numbered(channels: list[View], number: int) -> View:
    """The channel that LND's clients know by this number. Raises Failed."""
    for view in channels:
        if number in (short_channel_id(view["short_channel_id"]), short_channel_id(view["alias"])):
            return view
    raise wrong("outgoing_chan_id: no such channel")
