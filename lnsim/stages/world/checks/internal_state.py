"""Checks the internal state of idle simulated processes, which no API shows, for consistency and leaks."""

from collections.abc import Iterator, Mapping
from typing import Any, TypeVar

from lnsim.scenario.model import Scenario
from lnsim.scenario.rules import rules_of
from lnsim.stages.world.checks.sizes import CONTAINERS, attributes_within, members, sizes
from lnsim.stages.world.runtime import EPOCH_S
from node.backend.backend import Backend
from node.backend.channels.channels import ChannelRecord
from node.backend.channels.summary import ChannelSummary, Group, Trait
from node.backend.link.links import FrontendLink
from node.backend.link.session import Session, SessionState
from node.backend.store.tables import LAST, NOT_FORWARDED_IN_ORDER, PageRange
from node.channel.model import ENDED, ChannelLifecycle
from node.frontend.connection import PeerConnection
from node.frontend.frontend import NUMBER_BITS, Frontend
from node.gossip.graph import NetworkGraph
from node.gossip.raw import node_features
from node.wire.bolt4 import FeeInsufficient

Key = TypeVar("Key", int, bytes)

MAX_REFUSALS = 1_000  # the newest: a wrong rule shows in any thousand
OF_HTLCS = (
    "CircuitMap._forwards",
    "CircuitMap._by_upstream",
    "HtlcSwitch._waiting",
    "PaymentSender._parts",
    "table forwards",
    "table payment_parts",
)

Frontends = Mapping[str, Frontend]  # by their names


def discrepancies(name: str, backend: Backend, frontends: Frontends) -> Iterator[str]:
    """The inconsistencies between the processes of one node, in words."""
    for frontend_id, frontend in frontends.items():
        yield from _graphs(f"{name}: {frontend_id} and the backend", frontend.gossip.graph, backend.graph)
    yield from _sessions(name, backend, frontends)
    yield from _outdated_summaries(name, backend)


def _outdated_summaries(name: str, backend: Backend) -> Iterator[str]:
    kept, fresh = backend.channels.summary, ChannelSummary[ChannelRecord]()
    for record in backend.channels.by_id.values():
        fresh.update(record, record.channel)
    groups: tuple[Group, ...] = (*Trait, *ChannelLifecycle)
    for group in groups:
        if set(kept[group]) != set(fresh[group]):
            yield f"{name}: the summary's {group} differs from the channels"
    if (kept.with_htlcs, kept.by_short_id) != (fresh.with_htlcs, fresh.by_short_id):
        yield f"{name}: the summary's HTLCs or short channel ids differ from the channels"
    if backend.switchboard.connected != {p.node_id for p in backend.switchboard.peers.values() if p.session}:
        yield f"{name}: the connected peers are not those with a session"


def leaked_htlc_state(hub: Backend) -> Iterator[str]:
    """The HTLC state that remains although no HTLC does. Force-closed channels may still have some."""
    records = hub.channels.by_id.values()
    if any(each.channel.phase in ENDED or each.channel.offered or each.channel.received for each in records):
        return
    held = sizes(hub)
    for name in OF_HTLCS:
        if held[name]:
            yield f"hub: {name} has {held[name]} entries, and there is no HTLC"


def wrong_fee_failures(hub: Backend, first_base_msat: int) -> Iterator[str]:
    """A fee is too low (BOLT 7) only if the payer had an older policy, which here differs in its base fee."""
    fees = hub.config.fees
    for row in NOT_FORWARDED_IN_ORDER.read(hub.store, PageRange(None, LAST, MAX_REFUSALS)):
        paid_msat, share_msat = row.in_msat - row.out_msat, row.out_msat * fees.ppm // 1_000_000
        if (
            row.failure == FeeInsufficient.name
            and not first_base_msat <= paid_msat - share_msat < fees.base_msat
        ):
            asked_msat = fees.base_msat + share_msat
            yield f"hub: refused to forward {row.out_msat:,} msat for {paid_msat:,}, and it asks for {asked_msat:,}"


def missed_gossip(hub: Backend, peers: Mapping[str, Backend]) -> Iterator[str]:
    """The differences between the hub's graph and those of its connected peers."""
    for name, peer in peers.items():
        if hub.switchboard.session_of(peer.node_id) is None:
            continue  # its last channel was closed, and it heard no more
        who, graph = f"{name} and the hub", peer.graph
        yield from _differences(who, "channels", _unspent(graph), _unspent(hub.graph))
        yield from _differences(who, "nodes", _said(graph), _said(hub.graph))
        yield from _differences(who, "spent channels", graph.spent, hub.graph.spent)


def _graphs(who: str, one: NetworkGraph, other: NetworkGraph) -> Iterator[str]:
    """By content: what is announced of each channel and node."""
    yield from _differences(who, "channels", one.channels, other.channels)
    yield from _differences(who, "nodes", one.nodes, other.nodes)
    yield from _differences(who, "spent channels", one.spent, other.spent)


def _unspent(graph: NetworkGraph) -> dict[int, object]:
    """A channel's last updates may be unsent when its funding is spent, and are then never relayed (BOLT 7)."""
    return {scid: channel for scid, channel in graph.channels.items() if scid not in graph.spent}


def _said(graph: NetworkGraph) -> dict[bytes, bytes]:
    """Node announcements without signature and timestamp, since the relay of an unchanged one is delayed."""
    found = {}
    for node in graph.nodes.values():
        raw = node.announcement or bytes(72)
        time_at = 68 + len(node_features(raw))
        found[node.node_id] = raw[66:time_at] + raw[time_at + 4 :]
    return found


def _differences(who: str, what: str, here: Mapping[Key, Any], there: Mapping[Key, Any]) -> Iterator[str]:
    if here == there:
        return
    names = [key for key in {**here, **there} if here.get(key) != there.get(key)]
    first = names[0].hex() if isinstance(names[0], bytes) else names[0]
    yield f"{who} differ in {len(names)} {what}, as {first}"


def _sessions(name: str, backend: Backend, frontends: Frontends) -> Iterator[str]:
    """Both ends of each link must have the same sessions, with no message in flight between them."""
    known = {
        (peer.session.link.frontend_id, peer.session.number): peer.session
        for peer in backend.switchboard.peers.values()
        if peer.session is not None
    }
    held = {
        (frontend_id, number): connection
        for frontend_id, frontend in frontends.items()
        for number, connection in frontend.connections.items()
        if connection.ready
    }
    for frontend_id, number in known.keys() - held.keys():
        yield f"{name}: session {frontend_id}/{number} is known to the backend alone"
    for frontend_id, number in held.keys() - known.keys():
        yield f"{name}: session {frontend_id}/{number} is known to the frontend alone"
    for key in known.keys() & held.keys():
        session, connection = known[key], held[key]
        to_peer, from_peer = session.send_window, connection.send_window
        is_delayed = frontends[key[0]].uplink.delayed_ack(key[1]) == to_peer.sequence
        if (to_peer.unacked_bytes and not is_delayed) or from_peer.unacked_bytes:
            bytes_ = f"{to_peer.unacked_bytes} bytes to the peer and {from_peer.unacked_bytes} from it"
            yield f"{name}: session {key[0]}/{key[1]}: {bytes_} were never acknowledged"
        if not session.is_settled:
            yield f"{name}: session {session.name}: {session.decided} messages decided on, {to_peer.sequence} sent"
        if (to_peer.sequence, session.receive_window.sequence) != (
            connection.receive_window.sequence,
            from_peer.sequence,
        ):
            yield f"{name}: session {key[0]}/{key[1]}: both ends of the link count differently"


# Leaks: connections, sessions and links that have ended, and that a process still keeps.


def leaked_state(backend: Backend, frontends: Mapping[str, Frontend]) -> Iterator[str]:
    """The state that an idle cluster should have dropped, in words."""
    links = set(backend.switchboard.links.values())
    numbers = {number for link in links for number in link.sessions}
    ever = range(int(EPOCH_S) << NUMBER_BITS, int(backend.runtime.now() + 1) << NUMBER_BITS)
    for where, thing in _kept(backend):
        if type(thing) is int and thing in ever and thing not in numbers:
            yield f"{where} keeps the number of session {thing}, which has ended"
        if isinstance(thing, FrontendLink) and thing not in links:
            yield f"{where} keeps a link of {thing.frontend_id} that is gone"
        if isinstance(thing, Session) and thing.state is SessionState.ENDED:
            yield f"{where} keeps session {thing.name}, which has ended"
    for name, frontend in frontends.items():
        for where, thing in _kept(frontend):
            if isinstance(thing, PeerConnection) and thing.number not in frontend.connections:
                yield f"{name}: {where} keeps connection {thing.number}, which is closed"
        came = [each for each in frontend.connections.values() if each.dial is None]
        there = len(came), sum(each.session is None for each in came)
        if (counted := (frontend.admission.connections, frontend.admission.handshakes)) != there:
            yield f"{name} counts {counted[0]} connections and {counted[1]} handshakes, and has {there[0]} and {there[1]}"


def _kept(process: Backend | Frontend) -> Iterator[tuple[str, object]]:
    """The members of all containers in a process, since only containers can leak."""
    for where, value in attributes_within(process):
        if isinstance(value, CONTAINERS):
            yield from ((where, each) for each in members(value))


# Sessions must survive: a peer that is only connected must not notice faults of the backend.


def may_lose_sessions(scenario: Scenario) -> bool:
    """Whether a workload may end light peers' sessions, as frontend faults, link faults and storms do."""
    return any(rules_of(each).may_end_sessions(each, scenario) for each in scenario.workloads)
