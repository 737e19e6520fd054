"""Channels and nodes of the public graph, with all that their announcements say."""

import struct

from node.backend.api import views
from node.backend.api.node import Node
from node.backend.api.views import View
from node.errors import MalformedMessage
from node.gossip import raw as gossip
from node.gossip.graph import KnownChannel, KnownNode
from node.wire import bolt7
from node.wire.codec import decode_as, split_tlvs

INBOUND_FEES, INBOUND_FORMAT = 55555, struct.Struct(">ii")  # bLIP 18
SIGNATURE_SIZE = 64


def with_terms(known: KnownChannel) -> View:
    return {**views.known_channel(known), "terms": [_terms(known.update(0)), _terms(known.update(1))]}


def channel(known: KnownChannel, node: Node, *, signatures: bool = False) -> View:
    number = known.short_channel_id
    txid = node.chain.public.funding_txid(number)
    view = {
        **with_terms(known),
        "funding_txid": txid[::-1].hex() if txid else None,
        "spent_height": node.graph.spent.get(number),
    }
    if signatures:
        starts = range(2, gossip.SIGNATURES_END, SIGNATURE_SIZE)
        view["signatures"] = [known.announcement[at : at + SIGNATURE_SIZE].hex() for at in starts]
    return view


def _terms(raw: bytes | None) -> View | None:
    if raw is None:
        return None
    update, records = gossip.update_fields(raw), _records(raw, gossip.CHANNEL_UPDATE_SIZE)
    inbound = records.get(INBOUND_FEES, b"")
    base_msat, ppm = INBOUND_FORMAT.unpack(inbound) if len(inbound) == INBOUND_FORMAT.size else (0, 0)
    return {
        "base_msat": update.fee_base_msat,
        "ppm": update.fee_proportional_millionths,
        "cltv_delta": update.cltv_expiry_delta,
        "htlc_minimum_msat": update.htlc_minimum_msat,
        "htlc_maximum_msat": update.htlc_maximum_msat,
        "disabled": bool(update.channel_flags & gossip.DISABLE),
        "updated_s": update.timestamp,
        "inbound_base_msat": base_msat,
        "inbound_ppm": ppm,
        "records": {str(number): value.hex() for number, value in records.items()},
    }


def _records(raw: bytes, offset: int) -> dict[int, bytes]:
    """What follows the known fields need not be a TLV stream."""
    try:
        return dict(split_tlvs(raw, offset))
    except MalformedMessage:
        return {}


def _alias(announcement: bolt7.NodeAnnouncement) -> str:
    return announcement.alias.rstrip(bytes(1)).decode(errors="replace")


def alias_of(known: KnownNode | None) -> str:
    if known is None or known.announcement is None:
        return ""
    return _alias(decode_as(bolt7.NodeAnnouncement, known.announcement))


def node_of(known: KnownNode) -> View:
    view = views.known_node(known)
    if known.announcement is None:
        return view | {"alias": "", "color": "#000000", "updated_s": 0, "features": ""}
    made = decode_as(bolt7.NodeAnnouncement, known.announcement)
    return view | {
        "alias": _alias(made),
        "color": f"#{made.rgb_color.hex()}",
        "updated_s": made.timestamp,
        "features": made.features.hex(),
    }
