"""Validates gossip: a frontend checks form and signatures, the backend also the funding output and policy.

Every function returns a verdict, and none raises. A rejection is never cached: an invalid or premature
message must not keep a later valid one out.
"""

from enum import IntEnum

from msgspec import Struct

from node.bitcoin.scripts import funding_script, p2wsh
from node.crypto.hashes import hash256
from node.crypto.keys import is_valid_point, verify, verify_once
from node.errors import MalformedMessage
from node.gossip import raw as gossip
from node.gossip.graph import STALE_AFTER_S, UNKNOWN_CAPACITY_SAT, NetworkGraph

MAX_FUTURE_S = 24 * 3600  # clocks differ; an update from the far future could not be replaced for as long
MIN_CONFIRMATIONS = 6  # BOLT 7, channel_announcement
MAX_ASSUMED_CHANNELS = 200_000  # four times the public network: invented ones cost memory for ever
MAX_HEIGHT = (1 << 23) - 1  # the highest block that fits the arrays of node.pathfinding.topology

# address descriptor type -> its length without the type byte
_ADDRESS_SIZES = {1: 6, 2: 18, 3: 12, 4: 37}
_DNS_HOSTNAME = 5


class GossipVerdict(IntEnum):
    """The result of validating a gossip message. The numbers are sent on the link: never reuse one."""

    ACCEPTED = 0  # by a frontend: worth offering to the backend; by the backend: added to the graph
    DUPLICATE = 1  # we have exactly this already
    STALE = 2  # we have something newer, or it is older than two weeks
    MALFORMED = 3
    INVALID_SIGNATURE = 4
    WRONG_CHAIN = 5
    UNKNOWN_CHANNEL = 6  # no channel that it could belong to
    TOO_FAR_IN_FUTURE = 7
    PRIVATE = 8  # a channel_update with dont_forward: only for the channel's peer
    UNSUITABLE = 9  # well-formed and signed, but we neither keep nor relay it
    NOT_ON_CHAIN = 10  # no such output, or it is spent
    WRONG_FUNDING = 11  # the output is not the one that the announced keys would make
    UNCONFIRMED = 12  # too few confirmations yet
    SPENT = 13  # about a channel that is being closed
    BUSY = 14  # dropped without validation
    UNVERIFIED = 15  # bitcoind cannot tell; the backend keeps it, and tries again

    @property
    def is_fault(self) -> bool:
        """Whether the peer broke a rule (BOLT 7: send a warning), rather than being late or unlucky."""
        return self in (GossipVerdict.MALFORMED, GossipVerdict.INVALID_SIGNATURE)  # bolt7.pruning.stale


class AnnouncedOutput(Struct, frozen=True):
    """The unspent transaction output that a short_channel_id points to."""

    script: bytes
    amount_sat: int
    confirmations: int


def check(graph: NetworkGraph, raw: bytes, now_s: int) -> GossipVerdict:
    """A frontend's verdict on a message: it checks form, then novelty, then the costly signatures."""
    try:
        kind = gossip.check_size(raw)
    except MalformedMessage:
        return GossipVerdict.MALFORMED
    if kind == gossip.CHANNEL_ANNOUNCEMENT:
        verdict = _check_channel(graph, raw)
    elif kind == gossip.CHANNEL_UPDATE:
        verdict = _update_novelty(graph, raw, now_s)
    else:
        verdict = _check_node(graph, raw, now_s)
    return _check_signatures(graph, raw, verdict)


def admit(
    graph: NetworkGraph, raw: bytes, now_s: int, funding: AnnouncedOutput | None = None
) -> GossipVerdict:
    """The backend's verdict on a message that a frontend accepted; `funding` belongs to a channel_announcement.

    security: signatures are checked again, because a frontend may lie, and the others relay the graph.
    """
    kind = gossip.check_size(raw)
    if kind == gossip.CHANNEL_ANNOUNCEMENT:
        verdict = _admit_channel(graph, raw, funding)
    elif kind == gossip.CHANNEL_UPDATE:
        verdict = _admit_update(graph, raw, now_s)
    else:
        verdict = _node_novelty(graph, raw, now_s)
    return _check_signatures(graph, raw, verdict)


def assumed_funding(fields: gossip.ChannelAnnouncementFields, known_channels: int) -> AnnouncedOutput | None:
    """The funding output that an announcement implies, without a chain lookup. None if it can't be assumed."""
    if known_channels >= MAX_ASSUMED_CHANNELS or gossip.block_height(fields.short_channel_id) > MAX_HEIGHT:
        return None
    if not (is_valid_point(fields.node_id_1) and is_valid_point(fields.node_id_2)):
        return None  # no route may lead through an invalid node id
    script = p2wsh(funding_script(fields.bitcoin_key_1, fields.bitcoin_key_2))
    return AnnouncedOutput(script, UNKNOWN_CAPACITY_SAT, MIN_CONFIRMATIONS)


def is_signed_by(raw: bytes, node_id: bytes) -> bool:
    """Whether a channel_update or node_announcement bears the signature of this node."""
    return verify(node_id, hash256(raw[gossip.SIGNATURE_END :]), raw[2 : gossip.SIGNATURE_END])


def _check_signatures(graph: NetworkGraph, raw: bytes, verdict: GossipVerdict) -> GossipVerdict:
    """Check the signatures of a message that is accepted so far. Other verdicts are returned unchanged."""
    if verdict is not GossipVerdict.ACCEPTED:
        return verdict
    kind = gossip.check_size(raw)
    if kind == gossip.CHANNEL_ANNOUNCEMENT:
        signed = _is_signed_by_all(raw)  # bolt7.channel_announcement.signatures
    elif kind == gossip.CHANNEL_UPDATE:
        channel = graph.channels[int.from_bytes(gossip.update_channel(raw), "big")]
        # bolt7.channel_update.signature
        signed = is_signed_by(raw, channel.node_id(gossip.update_direction(raw)))
    else:
        signed = is_signed_by(raw, gossip.node_id(raw))  # bolt7.node_announcement.signed
    return GossipVerdict.ACCEPTED if signed else GossipVerdict.INVALID_SIGNATURE


def _is_signed_by_all(announcement: bytes) -> bool:
    fields, digest = gossip.channel_fields(announcement), hash256(announcement[gossip.SIGNATURES_END :])
    return (
        verify(fields.node_id_1, digest, announcement[2:66])
        and verify(fields.node_id_2, digest, announcement[66:130])
        and verify_once(fields.bitcoin_key_1, digest, announcement[130:194])
        and verify_once(fields.bitcoin_key_2, digest, announcement[194:258])
    )


def _check_channel(graph: NetworkGraph, raw: bytes) -> GossipVerdict:
    fields = gossip.channel_fields(raw)
    if fields.chain_hash != graph.chain_hash:  # bolt7.channel_announcement.chain
        return GossipVerdict.WRONG_CHAIN
    if fields.short_channel_id in graph.channels:
        # a second announcement may differ, but the first was checked against the chain
        return GossipVerdict.DUPLICATE
    if fields.node_id_1 >= fields.node_id_2 or gossip.block_height(fields.short_channel_id) == 0:
        return GossipVerdict.MALFORMED
    if len(raw) > gossip.MAX_CHANNEL_ANNOUNCEMENT_SIZE:
        return GossipVerdict.UNSUITABLE
    return GossipVerdict.ACCEPTED


def _check_node(graph: NetworkGraph, raw: bytes, now_s: int) -> GossipVerdict:
    verdict = _node_novelty(graph, raw, now_s)
    if verdict is not GossipVerdict.ACCEPTED:
        return verdict
    return _addresses_verdict(gossip.node_addresses(raw))


def _update_novelty(graph: NetworkGraph, raw: bytes, now_s: int) -> GossipVerdict:
    """All checks of a channel_update except its signature."""
    if raw[66:98] != graph.chain_hash:  # bolt7.channel_update.chain
        return GossipVerdict.WRONG_CHAIN
    timestamp = gossip.update_timestamp(raw)
    if timestamp == 0:
        return GossipVerdict.MALFORMED  # BOLT 7, channel_update: timestamp is above zero
    if raw[110] & gossip.DONT_FORWARD:
        return GossipVerdict.PRIVATE  # bolt7.channel_update.private_relay
    channel = graph.channels.get(int.from_bytes(raw[98:106], "big"))
    if channel is None:
        return GossipVerdict.UNKNOWN_CHANNEL  # bolt7.channel_update.unknown
    known = channel.update(raw[111] & 1)
    if known is not None and raw[106:110] <= known[106:110]:  # bolt7.channel_update.novelty
        # BOLT 7, channel_update: ignore a repeat (even with a new signature), an older update or a
        # conflicting one
        return GossipVerdict.DUPLICATE if gossip.same_update(raw, known) else GossipVerdict.STALE
    if len(raw) > gossip.MAX_CHANNEL_UPDATE_SIZE:
        return GossipVerdict.UNSUITABLE
    # bolt7.channel_update.spent
    if channel.short_channel_id in graph.spent and not raw[111] & gossip.DISABLE:
        return GossipVerdict.SPENT
    return _time_verdict(timestamp, now_s)


def _node_novelty(graph: NetworkGraph, raw: bytes, now_s: int) -> GossipVerdict:
    timestamp = gossip.node_timestamp(raw)
    if timestamp == 0:
        return GossipVerdict.MALFORMED
    node = graph.nodes.get(gossip.node_id(raw))
    if node is None:  # bolt7.node_announcement.novelty
        return GossipVerdict.UNKNOWN_CHANNEL
    # bolt7.node_announcement.novelty
    if node.announcement is not None and timestamp <= gossip.node_timestamp(node.announcement):
        same = raw[gossip.SIGNATURE_END :] == node.announcement[gossip.SIGNATURE_END :]
        return GossipVerdict.DUPLICATE if same else GossipVerdict.STALE
    if len(raw) > gossip.MAX_NODE_ANNOUNCEMENT_SIZE:
        return GossipVerdict.UNSUITABLE
    # an old node_announcement is still its node's latest, so age alone does not matter
    return GossipVerdict.TOO_FAR_IN_FUTURE if timestamp > now_s + MAX_FUTURE_S else GossipVerdict.ACCEPTED


def _time_verdict(timestamp: int, now_s: int) -> GossipVerdict:
    if timestamp > now_s + MAX_FUTURE_S:
        return GossipVerdict.TOO_FAR_IN_FUTURE
    return GossipVerdict.STALE if timestamp < now_s - STALE_AFTER_S else GossipVerdict.ACCEPTED


def _addresses_verdict(addresses: bytes) -> GossipVerdict:
    """BOLT 7, node_announcement: descriptors fit, unknown ones end the list, at most one hostname."""
    offset = hostnames = 0
    while offset < len(addresses):
        kind = addresses[offset]
        if kind == _DNS_HOSTNAME:
            hostnames += 1
            size = 3 + int.from_bytes(addresses[offset + 1 : offset + 2], "big")
        elif kind in _ADDRESS_SIZES:
            size = _ADDRESS_SIZES[kind]
        else:
            break
        offset += 1 + size
        if offset > len(addresses):  # bolt7.node_announcement.cut_address
            return GossipVerdict.MALFORMED
    return (
        GossipVerdict.UNSUITABLE if hostnames > 1 else GossipVerdict.ACCEPTED
    )  # bolt7.node_announcement.host_names


def _admit_channel(graph: NetworkGraph, raw: bytes, funding: AnnouncedOutput | None) -> GossipVerdict:
    fields = gossip.channel_fields(raw)
    if fields.chain_hash != graph.chain_hash:
        return GossipVerdict.WRONG_CHAIN
    if fields.short_channel_id in graph.channels:
        return GossipVerdict.DUPLICATE
    if funding is None:  # bolt7.channel_announcement.output
        return GossipVerdict.NOT_ON_CHAIN
    # BOLT 7, channel_announcement: the output pays to the two bitcoin keys
    # bolt7.channel_announcement.output
    if funding.script != p2wsh(funding_script(fields.bitcoin_key_1, fields.bitcoin_key_2)):
        return GossipVerdict.WRONG_FUNDING
    # bolt7.channel_announcement.depth
    return GossipVerdict.ACCEPTED if funding.confirmations >= MIN_CONFIRMATIONS else GossipVerdict.UNCONFIRMED


def _admit_update(graph: NetworkGraph, raw: bytes, now_s: int) -> GossipVerdict:
    verdict = _update_novelty(graph, raw, now_s)
    if verdict is not GossipVerdict.ACCEPTED:
        return verdict
    fields = gossip.update_fields(raw)
    channel = graph.channels[fields.short_channel_id]
    most_msat = channel.capacity_sat * 1000
    # BOLT 7, channel_update: both would have to be ignored when routing, so they are not worth relaying either.
    # How often a channel changes is not judged: the newest always counts, and one flush sends only the last.
    # bolt7.channel_update.amounts
    suitable = fields.htlc_minimum_msat <= fields.htlc_maximum_msat <= most_msat
    return GossipVerdict.ACCEPTED if suitable else GossipVerdict.UNSUITABLE
