"""Each end of each channel of a scenario: its name in metrics, and its routing policy."""

from collections import Counter
from collections.abc import Iterator
from itertools import chain

from msgspec import Struct, convert

from lnsim.scenario.model import OURS, BetweenSpec, FeeRule, FieldErrors, Topology
from lnsim.scenario.network import edges, node_names, pairs_of
from lnsim.scenario.workloads import HUB
from node.errors import Refused
from node.payment import routing_policy


class ChannelEnd(Struct, frozen=True):
    """A channel as `node` sees it. `number` counts the channels of this pair from 1, in the order of opening."""

    node: str
    peer: str
    number: int
    name: str
    policy: dict[str, int]  # arguments of `setfees`, for payments from `node` to `peer`


def ends(topology: Topology) -> list[ChannelEnd]:
    """With `topology.fees` applied in order."""
    found = list(_declared(topology))
    for rule in topology.fees:
        for end in _matching(rule, found, topology):
            end.policy.update(rule.given)
    return found


def forwarders(topology: Topology) -> dict[str, list[ChannelEnd]]:
    """The nodes whose forwards are counted, with their channels: ours, with two channels or more."""
    by_node: dict[str, list[ChannelEnd]] = {}
    for end in _declared(topology):
        by_node.setdefault(end.node, []).append(end)
    ours = _ours(topology)
    return {
        node: own
        for node, own in by_node.items()
        if node in ours and (node == HUB or len({end.peer for end in own}) > 1)
    }


def _declared(topology: Topology) -> Iterator[ChannelEnd]:
    star = (
        (name, HUB, spec.channels)
        for group, spec in topology.peers.items()
        if spec.channels is not None
        for name in node_names(group, spec)
        for _ in range(spec.channels.each)
    )
    between = ((edge.opener, edge.acceptor, edge.spec) for edge in edges(topology))
    seen: Counter[frozenset[str]] = Counter()
    for opener, acceptor, spec in chain(star, between):
        seen[pair := frozenset((opener, acceptor))] += 1
        number = seen[pair]
        name, policies = "", (dict[str, int](), dict[str, int]())
        if isinstance(spec, BetweenSpec):
            name, policies = spec.name, (spec.opener_fees.given, spec.acceptor_fees.given)
        for node, peer, policy in ((opener, acceptor, policies[0]), (acceptor, opener, policies[1])):
            yield ChannelEnd(
                node, peer, number, name or (peer if number == 1 else f"{peer}_{number}"), policy
            )


def _matching(rule: FeeRule, every: list[ChannelEnd], topology: Topology) -> list[ChannelEnd]:
    nodes, peers = _named(rule.at, topology), _named(rule.to, topology)
    return [
        end
        for end in every
        if end.node in nodes and (not rule.to or end.peer in peers) and rule.channel in ("", end.name)
    ]


def _named(name: str, topology: Topology) -> set[str]:
    """A group's nodes, or one node."""
    return set(node_names(name, topology.peers[name])) if name in topology.peers else {name}


def _ours(topology: Topology) -> set[str]:
    groups = ((group, spec) for group, spec in topology.peers.items() if spec.implementation == OURS)
    return {HUB, *(name for group, spec in groups if spec.channels for name in node_names(group, spec))}


def policy_errors(topology: Topology) -> FieldErrors:
    yield from _names(topology)
    declared, ours = list(_declared(topology)), _ours(topology)
    nodes = {end.node for end in declared}
    for number, rule in enumerate(topology.fees):
        path = f"topology.fees[{number}]"
        for field, name in (("at", rule.at), ("to", rule.to)):
            if (name or field == "at") and not _named(name, topology) & nodes:
                yield f"{path}.{field}", f'"{name}" has no channels; name {HUB}, a group or one of its nodes'
        if not _matching(rule, declared, topology):
            known = ", ".join(end.name for end in declared if end.node in _named(rule.at, topology))
            yield path, f"matches no channel; {rule.at} has {known:.200}"
    for end in ends(topology):
        where = f"topology: the policy of {end.node} on its channel {end.name}"
        if end.policy and end.node not in ours:
            yield where, "cannot be set on another implementation; leave it out"
        try:
            routing_policy.check(convert(end.policy, routing_policy.PolicyOverride))
        except Refused as error:
            yield where, str(error)


def _names(topology: Topology) -> FieldErrors:
    taken = {
        end for group, spec in topology.peers.items() if spec.channels for end in node_names(group, spec)
    }
    for number, between in enumerate(topology.channels):
        if not between.name:
            continue
        path = f"topology.channels[{number}].name"
        if between.name in taken or between.name == HUB:
            yield path, f'"{between.name}" is the name of another channel or of a node; choose another'
        if len(list(pairs_of(between, topology))) != 1:
            yield path, "is for an entry that makes one channel; leave it out"
        taken.add(between.name)
