"""The defaults and restrictions for scenarios with Electrum, which can only be a leaf of the network."""

from collections.abc import Mapping
from itertools import chain
from typing import Any

from msgspec.structs import replace

from lnsim.scenario import workloads as wl
from lnsim.scenario.model import BetweenSpec, ChannelsSpec, FieldErrors, Scenario, Topology
from lnsim.scenario.network import node_names, pairs_of
from node.errors import Refused

ELECTRUM = "electrum"
CHANNEL_TYPE = "static_remotekey"
SAT = 1_000
MIN_CAPACITY_SAT, MAX_CAPACITY_SAT = 200_000, (1 << 24) - 1  # Electrum's own limits
OPENER_FEE_SAT = 33_000  # of a commitment at 180 sat/vB, which it insists on where the chain is a regtest
RESERVE_SHARE = 100  # this part of a capacity stays on either side

AnyChannelsSpec = ChannelsSpec | BetweenSpec
Written = Mapping[str, Any]  # a part of the file as it stands there, without defaults


def leaves(topology: Topology) -> frozenset[str]:
    """Names of the nodes that forward nothing, announce nothing, and know invoices of whole satoshis alone."""
    return frozenset(name for group in _groups(topology) for name in node_names(group, topology.peers[group]))


def for_leaf(spec: AnyChannelsSpec) -> AnyChannelsSpec:
    """These channel parameters, adjusted for a channel with a leaf at either end."""
    balance = round(spec.capacity_sat * spec.balance) / spec.capacity_sat
    return replace(spec, type=CHANNEL_TYPE, announce=False, balance=balance)


def rounded_msat(amount_msat: int) -> int:
    """Up to whole satoshis."""
    return amount_msat + -amount_msat % SAT


def check_leaves(scenario: Scenario, written: Written) -> None:
    """Check an otherwise valid scenario.

    Raises Refused with the path of the first thing that Electrum cannot do.
    """
    if _groups(scenario.topology):
        of_topology = _topology(scenario.topology, written["topology"])
        for path, error_text in chain(of_topology, _workloads(scenario, written)):
            raise Refused(f"{path}: {error_text}")


def _groups(topology: Topology) -> list[str]:
    return [name for name, spec in topology.peers.items() if spec.implementation == ELECTRUM]


def _topology(topology: Topology, written: Written) -> FieldErrors:
    names = leaves(topology)
    neighbours: dict[str, str] = {}
    if topology.graph is not None:
        yield "topology.graph", "Electrum would pay before it has synced this graph; leave graph out"
    for group in _groups(topology):
        spec = topology.peers[group]
        if spec.channels is not None and spec.channels.each:
            neighbours |= dict.fromkeys(node_names(group, spec), wl.HUB)
            path = f"topology.peers.{group}.channels"
            yield from _check_channels(path, spec.channels, written["peers"][group]["channels"], opens=True)
    for number, between in enumerate(topology.channels):
        path = f"topology.channels[{number}]"
        for opener, acceptor in pairs_of(between, topology):
            leaf, other = (opener, acceptor) if opener in names else (acceptor, opener)
            if leaf not in names:
                continue
            if other in names or neighbours.setdefault(leaf, other) != other:
                remedy = "name its group first or last, beside one node or with shape: spread"
                yield (
                    f"{path}.of",
                    f"Electrum forwards nothing, so {leaf} has one neighbour that does; {remedy}",
                )
            yield from _check_channels(path, between, written["channels"][number], opens=leaf == opener)


def _check_channels(path: str, spec: AnyChannelsSpec, written: Written, *, opens: bool) -> FieldErrors:
    if written.get("type", CHANNEL_TYPE) != CHANNEL_TYPE:
        yield f"{path}.type", f"Electrum has no {spec.type}; use {CHANNEL_TYPE}, or leave type out"
    if written.get("announce"):
        yield f"{path}.announce", "Electrum announces no channel; use false, or leave announce out"
    yield from _capacity(path, spec.capacity_sat)
    kept_sat = OPENER_FEE_SAT + spec.capacity_sat // RESERVE_SHARE
    if opens and spec.capacity_sat * (1 - spec.balance) < kept_sat:
        yield f"{path}.balance", f"Electrum needs {kept_sat:,} sat for fee and reserve; use a smaller share"


def _capacity(path: str, capacity_sat: int) -> FieldErrors:
    if not MIN_CAPACITY_SAT <= capacity_sat <= MAX_CAPACITY_SAT:
        yield f"{path}.capacity_sat", f"from {MIN_CAPACITY_SAT:,} to {MAX_CAPACITY_SAT:,} for Electrum"


def _workloads(scenario: Scenario, written: Written) -> FieldErrors:
    groups = set(_groups(scenario.topology))
    paid = {name for each in scenario.workloads if isinstance(each, wl.Payments) for name in each.payees}
    for number, workload in enumerate(scenario.workloads):
        path = f"workloads[{number}]"
        if isinstance(workload, wl.Payments) and groups & {*workload.payers, *workload.payees}:
            if written["workloads"][number].get("keysend"):
                yield f"{path}.keysend", "Electrum supports only invoices; use 0, or leave keysend out"
            least_msat, most_msat = workload.amount_msat
            if groups & set(workload.payees) and rounded_msat(least_msat) > most_msat:
                yield f"{path}.amount_msat", "Electrum asks for whole satoshis; include a multiple of 1,000"
        if isinstance(workload, wl.ChannelChurn) and workload.group in groups:
            yield from _capacity(path, workload.capacity_sat)
            if workload.group in paid:  # it hangs up, and again each time that the HTLC is sent anew
                yield (
                    f"{path}.group",
                    "Electrum cannot handle an HTLC that crosses its shutdown; pay another group",
                )
        if isinstance(workload, wl.ForceClose) and workload.group in groups:
            # its to_remote output is already a UTXO of its wallet, which the balance checks would count as
            # unswept
            yield f"{path}.group", "a run can't account for Electrum's forced closes; name another group"
