"""Converts one node's part of a network to a scenario, and notes all that was assumed, changed or dropped."""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import chain
from statistics import median

from msgspec import Struct
from msgspec.structs import asdict, replace

from lnsim.commands.importer import sim_ln
from lnsim.commands.importer.formats import ImportedChannel, ImportedNetwork
from lnsim.commands.importer.limits import orient
from lnsim.commands.importer.names import unused
from lnsim.scenario import workloads as wl
from lnsim.scenario.check import supply_errors
from lnsim.scenario.model import (
    MAX_CAPACITY_SAT,
    BetweenSpec,
    ClusterSpec,
    FeeRule,
    Limits,
    PeersSpec,
    Policy,
    Scenario,
    Topology,
)
from lnsim.scenario.network import whole
from node.channel.deadlines import MAX_EXPIRY_BLOCKS, MIN_DELTA_BLOCKS
from node.errors import Refused
from node.payment.routing_policy import MAX_FEE

MIN_CAPACITY_SAT = 20_000
FEE_LIMIT = "a fee of at most 1% or 10 sat"
RESERVED = frozenset({wl.HUB, wl.BACKEND, wl.STANDBY, wl.ANY_FRONTEND, "f", "rude", "worker"})
DURATION_S = 300.0
RATE_PER_S = 1.0
MIN_AMOUNT_SAT, MAX_AMOUNT_SAT = 1_000, 1_000_000
CAPACITY_SHARE = 20  # the largest payment is this part of the median channel
RIVAL_SHARE = 3  # one in so many nodes is kept for routes that pass the hub by
MIN_PREFIX = 6  # hex digits of a node id


class ImportResult(Struct, frozen=True):
    scenario: Scenario
    notes: list[str]
    node_ids: dict[str, str]  # by group


def convert(
    network: ImportedNetwork, hub: str, max_nodes: int, max_channels: int, duration_s: float = DURATION_S
) -> ImportResult:
    """Raises Refused where the hub has no channel that can be simulated."""
    usable = list({each.name: each for each in network.channels if _is_usable(each)}.values())

    def fits(channels: list[ImportedChannel]) -> bool:
        topology = _topology(channels, _groups(channels, hub, {}))
        return len(channels) <= max_channels and not any(supply_errors(topology))

    is_sim_ln = network.excluded is not None
    nodes = {node for each in usable for node in each.nodes}
    is_whole = is_sim_ln and hub in nodes and len(nodes) <= max_nodes and fits(usable)
    oriented = orient(usable if is_whole else cut(usable, hub, max_nodes, fits))
    kept = oriented.channels
    groups = _groups(kept, hub, network.aliases)
    if len(groups) < 3 and not is_whole:
        raise Refused(
            f"--node {hub!r}: has fewer than two neighbours with a public, enabled channel, so nothing would be "
            "forwarded; choose another node, or raise --max-channels"
        )
    workloads, traffic = _sim_ln_traffic(network, groups) if is_sim_ln else _random_traffic(kept, groups)
    scenario = Scenario(
        duration_s=sim_ln.duration_of(workloads, duration_s),
        topology=replace(_topology(kept, groups, oriented.accepted), fees=(FeeRule(at=wl.HUB),)),
        workloads=tuple(workloads),
        claim=f"What the hub earns among {len(groups) - 1} of its neighbours.",
    )
    notes = [*network.notes, *_cut_notes(network, hub, kept, len(groups)), *traffic, *_changes(kept)]
    if oriented.stricter:
        notes.append(
            f"Changed: {oriented.stricter} directions have a lower max_htlc_count or max_in_flight_msat, "
            "because a node has the same limits on all channels that it accepts."
        )
    return ImportResult(scenario, notes, {group: node for node, group in groups.items()})


def _is_usable(channel: ImportedChannel) -> bool:
    enabled = any(policy is not None and not policy.disabled for policy in channel.policies)
    return channel.is_public and enabled and channel.nodes[0] != channel.nodes[1]


def _groups(channels: Sequence[ImportedChannel], hub: str, aliases: Mapping[str, str]) -> dict[str, str]:
    """A group of one for each node, by node id."""
    groups = {hub: wl.HUB}
    for node in chain.from_iterable(each.nodes for each in channels):
        if node not in groups:
            groups[node] = unused(aliases.get(node, ""), node, {*RESERVED, *groups.values()}, is_group=True)
    return groups


def _topology(
    channels: Sequence[ImportedChannel],
    groups: Mapping[str, str],
    accepted: Mapping[str, Limits] | None = None,
) -> Topology:
    """`accepted`: the limits of each node for the channels that it accepts."""
    between = tuple(
        BetweenSpec(
            of=(groups[each.nodes[0]], groups[each.nodes[1]]),
            capacity_sat=_capacity_sat(each),
            name=each.name,
            opener_fees=_policy(each.policies[0]),
            acceptor_fees=_policy(each.policies[1]),
            opener_limits=each.limits[1] if each.limits else Limits(),
        )
        for each in channels
    )
    configs = {groups[node]: asdict(limits) for node, limits in (accepted or {}).items()}
    peers = {
        name: PeersSpec(count=1, channel_config=configs.get(name, {}))
        for name in groups.values()
        if name != wl.HUB
    }
    return whole(
        Topology(cluster=ClusterSpec(channels=configs.get(wl.HUB, {})), peers=peers, channels=between)
    )


def _capacity_sat(channel: ImportedChannel) -> int:
    return min(max(channel.capacity_sat, MIN_CAPACITY_SAT), MAX_CAPACITY_SAT)


def _policy(policy: Policy | None) -> Policy:
    """The policy, clamped to what our nodes can announce."""
    if policy is None:
        return Policy(disabled=True)
    most_msat = policy.htlc_maximum_msat
    return replace(
        policy,
        base_msat=min(policy.base_msat or 0, MAX_FEE),
        ppm=min(policy.ppm or 0, MAX_FEE),
        cltv_delta=min(max(policy.cltv_delta or 0, MIN_DELTA_BLOCKS), MAX_EXPIRY_BLOCKS),
        htlc_maximum_msat=most_msat and max(most_msat, policy.htlc_minimum_msat or 0),
    )


def _random_traffic(
    channels: Sequence[ImportedChannel], groups: Mapping[str, str]
) -> tuple[list[wl.Payments], list[str]]:
    others = tuple(name for name in groups.values() if name != wl.HUB)
    most_sat = min(MAX_AMOUNT_SAT, int(median(map(_capacity_sat, channels))) // CAPACITY_SHARE)
    amounts = 1_000 * MIN_AMOUNT_SAT, 1_000 * most_sat
    note = (
        f"Assumed: the neighbours pay each other at random, {MIN_AMOUNT_SAT:,} to {most_sat:,} sat, "
        f"for {FEE_LIMIT}. The file says nothing about real traffic."
    )
    return [wl.Payments(payers=others, payees=others, rate_per_s=RATE_PER_S, amount_msat=amounts)], [note]


def _sim_ln_traffic(
    network: ImportedNetwork, groups: Mapping[str, str]
) -> tuple[list[wl.Payments], list[str]]:
    """Raises Refused where nobody would pay."""
    fees = f"Assumed: payers accept {FEE_LIMIT}."
    if network.activity:
        aliases = {alias: groups[node] for node, alias in network.aliases.items() if node in groups}
        workloads, notes = sim_ln.declared(network.activity, aliases | dict(groups))
        if not workloads:
            raise Refused(" ".join(["activity: none can run; correct it, or raise --max-nodes.", *notes[1:]]))
        return workloads, [*notes, fees]
    excluded = [name for node, name in groups.items() if node in (network.excluded or ())]
    active = [name for name in groups.values() if name not in excluded]
    if len(active) < 2:
        raise Refused(
            "exclude: leaves fewer than two nodes to pay each other; exclude fewer, or raise --max-nodes"
        )
    notes = [f"Excluded from paying and being paid: {', '.join(excluded)}."] if excluded else []
    return [sim_ln.random_activity(active)], [sim_ln.RANDOM_TRAFFIC, *notes, fees]


def _cut_notes(
    network: ImportedNetwork, hub: str, kept: Sequence[ImportedChannel], nodes: int
) -> Iterator[str]:
    own, own_kept = ([each for each in some if hub in each.nodes] for some in (network.channels, kept))
    share = sum(each.capacity_sat for each in own_kept) / max(1, sum(each.capacity_sat for each in own))
    yield (
        f"Kept: {nodes} nodes and {len(kept):,} of {len(network.channels):,} channels, "
        f"among them {len(own_kept)} of the hub's {len(own):,} ({share:.0%} of its capacity)."
    )
    if unusable := sum(not _is_usable(each) for each in own):
        yield f"Left out: {unusable} channels of the hub that are private, or disabled in both directions."
    if len(kept) < len(network.channels):
        yield "Routes through the other nodes do not exist, so the hub has less competition than in reality."
    yield "Assumed: every channel starts half full (`balance`), and nobody rebalances."
    yield "Assumed: all nodes are online and run this implementation, with its pathfinding and HTLC slots."


def _changes(kept: Sequence[ImportedChannel]) -> Iterator[str]:
    counts = Counter[str]()
    for each in kept:
        limits = f"{MIN_CAPACITY_SAT:,} to {MAX_CAPACITY_SAT:,} sat"
        counts[f"Changed: {{}} capacities, to lie within {limits}."] += (
            _capacity_sat(each) != each.capacity_sat
        )
        counts["Left out: the inbound fees of {} channels."] += each.has_inbound_fees
        for policy in each.policies:
            if policy is None:
                counts["Disabled: {} directions that have no policy."] += 1
            elif _policy(policy) != policy:
                counts[f"Changed: {{}} policies, such as a cltv_delta below {MIN_DELTA_BLOCKS}."] += 1
    return (text.format(number) for text, number in counts.items() if number)


def find_node(network: ImportedNetwork, wanted: str) -> str:
    """By id, the beginning of one, or alias. Raises Refused."""
    wanted = wanted.strip()
    nodes = {node for channel in network.channels for node in channel.nodes}
    node_id = wanted.partition("@")[0].lower()
    found = [node for node in nodes if node.lower() == node_id] or [
        node
        for node in nodes
        if (len(node_id) >= MIN_PREFIX and node.lower().startswith(node_id))
        or (wanted and network.aliases.get(node, "").casefold() == wanted.casefold())
    ]
    if not found:
        raise Refused(f"--node {wanted!r}: no node with channels has this id or alias; give the node's id")
    if len(found) > 1:
        raise Refused(f"--node {wanted!r}: {len(found)} nodes match; give the whole id")
    return found[0]


def cut(
    channels: Sequence[ImportedChannel],
    hub: str,
    max_nodes: int,
    fits: Callable[[list[ImportedChannel]], bool],
) -> list[ImportedChannel]:
    """The hub's largest peers, then the nodes that link most of them, then those further out, as long as the result `fits`.

    All channels among the chosen nodes are kept: without its competition the hub would earn too much.
    """
    of_node: defaultdict[str, list[ImportedChannel]] = defaultdict(list)
    for channel in channels:
        for node in channel.nodes:
            of_node[node].append(channel)
    nodes, kept = {hub}, list[ImportedChannel]()

    def add(candidates: Iterable[str], most: int) -> None:
        for node in candidates:
            if len(nodes) >= most:
                return
            more = [each for each in of_node[node] if _other(each, node) in nodes]
            if node not in nodes and more and fits(kept + more):
                nodes.add(node)
                kept.extend(more)

    capacities = Counter[str]()
    for channel in of_node[hub]:
        capacities[_other(channel, hub)] += channel.capacity_sat
    peers = [peer for peer, _ in capacities.most_common()]
    add(peers, max(3, max_nodes - max_nodes // RIVAL_SHARE))
    links = Counter(
        node
        for peer in sorted(nodes - {hub})
        for node in sorted({_other(each, peer) for each in of_node[peer]})
    )
    add((node for node, count in links.most_common() if count > 1), max_nodes)
    add(peers, max_nodes)
    add((node for node, _ in links.most_common()), max_nodes)
    tried = {hub, *peers, *links}
    while len(nodes) < max_nodes:
        beyond = Counter(_other(each, node) for node in sorted(nodes) for each in of_node[node])
        if not (further := [node for node, _ in beyond.most_common() if node not in tried]):
            break
        tried.update(further)
        add(further, max_nodes)
    return kept


def _other(channel: ImportedChannel, node: str) -> str:
    return channel.nodes[channel.nodes[0] == node]
