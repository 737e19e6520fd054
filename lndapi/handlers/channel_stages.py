"""Classifies the node's channels by LND's lifecycle: pending open, open, waiting close, closing, closed."""

from enum import IntEnum

from lndapi.errors import request_error
from lndapi.node import HandlerContext, short_channel_id
from lndapi.protos import lightning_pb2 as ln
from node.schema.channels import ChannelDetails, CloseDetails, CommitmentInfo

UNFUNDED = ("accept_channel", "funding_tx", "funding_created", "funding_signed", "forgotten")
UNRESOLVED = ("unspent", "no_preimage")
COMMITMENTS = {"anchors": ln.ANCHORS, "static_remotekey": ln.STATIC_REMOTE_KEY}
# LND counts a close after 3 to 6 blocks, by the channel's size.
MIN_CLOSE_DEPTH, MAX_CLOSE_DEPTH, MAX_DEPTH_FROM_SAT = 3, 6, 16_777_215
TXID_DIGITS = 64


class ChannelStage(IntEnum):
    """LND's lifecycle stages, in order."""

    UNFUNDED = 0  # in no list
    PENDING_OPEN = 1
    OPEN = 2
    WAITING_CLOSE = 3
    FORCE_CLOSING = 4
    CLOSED = 5


def stage(view: ChannelDetails) -> ChannelStage:
    phase, close = view["phase"], view["close"]
    if phase in UNFUNDED:
        return ChannelStage.UNFUNDED
    if phase == "closed":
        return ChannelStage.CLOSED
    if close and close["depth"] >= close_depth(view):
        is_over = not any(each["outcome"] in UNRESOLVED for each in close["outputs"])
        return ChannelStage.CLOSED if is_over else ChannelStage.FORCE_CLOSING
    if close and phase not in (
        "normal",
        "shutting_down",
    ):  # the peer's commitment may leave the mempool again
        return ChannelStage.WAITING_CLOSE
    is_backed = view["depth"] or view["zero_conf"]
    return ChannelStage.OPEN if is_backed and phase != "funding_confirmed" else ChannelStage.PENDING_OPEN


def close_depth(view: ChannelDetails) -> int:
    scaled = MAX_CLOSE_DEPTH * view["capacity_sat"] // MAX_DEPTH_FROM_SAT
    return max(MIN_CLOSE_DEPTH, min(MAX_CLOSE_DEPTH, scaled))


async def at_stage(
    node: HandlerContext, wanted: ChannelStage, node_id: str | None = None
) -> list[ChannelDetails]:
    """In LND's order: by peer, then by funding output."""
    views = await node.api.channeldetails(node_id=node_id, closed=wanted is ChannelStage.CLOSED)
    return in_order(views, wanted)


def in_order(views: list[ChannelDetails], wanted: ChannelStage) -> list[ChannelDetails]:
    found = (view for view in views if stage(view) is wanted)
    return sorted(found, key=lambda view: (view["node_id"], view["channel_id"]))


async def channel_at(node: HandlerContext, point: ln.ChannelPoint) -> ChannelDetails | None:
    """The channel with this funding outpoint, open or closed. Raises LndError if the point is malformed."""
    name = point_name(point)
    if point.output_index > 0xFFFF:
        return None
    return next(iter(await node.api.channeldetails(funding_outpoint=name)), None)


def txid_of(point: ln.ChannelPoint) -> str:
    txid = point.funding_txid_str.lower() or point.funding_txid_bytes[::-1].hex()
    if txid.strip("0123456789abcdef"):
        raise request_error("funding_txid_str: is not hex")
    if len(txid) != TXID_DIGITS:
        raise request_error(f"invalid hash length of {len(txid) // 2}, want 32")
    return txid


def point_name(point: ln.ChannelPoint) -> str:
    return f"{txid_of(point)}:{point.output_index}"


def point_of(name: str) -> ln.ChannelPoint:
    txid, _, index = name.partition(":")
    return ln.ChannelPoint(funding_txid_bytes=bytes.fromhex(txid)[::-1], output_index=int(index))


def chan_id(view: ChannelDetails) -> int:
    return short_channel_id(view["short_channel_id"] or view["alias"])


def alias_scids(view: ChannelDetails) -> list[int]:
    """The node draws an alias for every channel; LND has one only where both sides use them."""
    return [short_channel_id(view["alias"])] if view["alias"] and view["aliases_negotiated"] else []


def commitment_type(view: ChannelDetails) -> ln.CommitmentType.ValueType:
    return COMMITMENTS.get(view["type"], ln.UNKNOWN_COMMITMENT_TYPE)


def local_msat(view: ChannelDetails) -> int:
    """As in the commitment: the opener's is without the fee and the anchors. A recovered channel has none."""
    return view["commitment"]["local_msat"] if view["commitment"] else 0


def remote_msat(view: ChannelDetails) -> int:
    return view["commitment"]["remote_msat"] if view["commitment"] else 0


def commitment_of(view: ChannelDetails) -> CommitmentInfo:
    """Of a channel at the stage PENDING_OPEN or OPEN."""
    assert view["commitment"] is not None, view["phase"]
    return view["commitment"]


def close_of(view: ChannelDetails) -> CloseDetails:
    """Of a channel at the stage WAITING_CLOSE or FORCE_CLOSING."""
    assert view["close"] is not None, view["phase"]
    return view["close"]


def opener(view: ChannelDetails) -> ln.Initiator.ValueType:
    return ln.INITIATOR_LOCAL if view["is_opener"] else ln.INITIATOR_REMOTE
