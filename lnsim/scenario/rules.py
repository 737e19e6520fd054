"""What a family of workloads declares beside its runner, what each stage can do, and the validators that families share."""

import random
from collections.abc import Iterable, Iterator, Sequence
from collections.abc import Set as AbstractSet
from enum import Enum
from typing import Generic, NamedTuple, TypeVar

from lnsim.scenario import workloads as wl
from lnsim.scenario.clusters import clustered
from lnsim.scenario.model import OURS, FieldErrors, PeersSpec, Scenario
from lnsim.scenario.registry import runners

S = TypeVar("S", bound=wl.Timed)
CLOSERS = ("any", wl.HUB, "peer")


class Capability(Enum):
    PEERS = "connect light peers to the node"
    CHAIN = "mine, and open channels with the node"
    OWN_NODE = "call the node's API, and disturb its processes"
    HOST_FAULTS = "break the disk, the clock and the bitcoind of the node's host"
    HOST_STATE = "replace the node's files, move all clocks, and kill or reprogram single peers"
    REPORT = "measure the node over a whole run"
    TOR = "run a private Tor network"
    SIMULATION = "control every connection, disk and mempool"


WORLD, CLUSTER, KEPT, TARGET = "world", "cluster", "kept network", "target"
CAPABILITIES = {
    WORLD: {*Capability} - {Capability.TOR},
    CLUSTER: {*Capability} - {Capability.HOST_STATE, Capability.SIMULATION},
    KEPT: {*Capability} - {Capability.REPORT, Capability.SIMULATION},
    TARGET: {Capability.PEERS, Capability.CHAIN},
}


class Need(NamedTuple):
    """A capability, and the field and value that ask for it."""

    capability: Capability
    field: str
    what: str


class WorkloadRules(Generic[S]):
    """The part of a runner that is asked before a run."""

    capability = Capability.OWN_NODE
    counters: Sequence[str] = ()  # reported even if they stay 0
    ends_sessions = False  # of idle peers; otherwise a world checks that they keep them

    @classmethod
    def capability_of(cls, kind: type[S]) -> Capability:
        return cls.capability

    @staticmethod
    def field_needs(workload: S) -> Iterable[Need]:
        """What some values need beyond their kind."""
        return ()

    @staticmethod
    def errors(workload: S, scenario: Scenario) -> FieldErrors:
        """Only the first is read, so later ones may rely on it."""
        yield from ()

    @classmethod
    def may_end_sessions(cls, workload: S, scenario: Scenario) -> bool:
        return cls.ends_sessions

    @staticmethod
    def drawn(draw: random.Random, scenario: Scenario, for_s: float) -> Iterable[S]:
        """One fault of each kind, lasting at most `for_s`, which `explore` may add to any scenario that allows it."""
        return ()

    @staticmethod
    def milder(workload: S) -> Iterable[S]:
        """The steps by which a failing scenario's workload can shrink."""
        return ()


def rules_of(workload: S) -> type[WorkloadRules[S]]:
    rules: type[WorkloadRules[S]] = runners()[type(workload)]
    return rules


def unmet(workload: wl.Workload, capabilities: AbstractSet[Capability]) -> Iterator[Need]:
    rules = rules_of(workload)
    own = Need(rules.capability_of(type(workload)), "run", wl.tag_of(workload))
    return (need for need in (own, *rules.field_needs(workload)) if need.capability not in capabilities)


def simulated_group(name: str, scenario: Scenario) -> FieldErrors:
    yield from group(name, scenario, light=False)
    yield from simulated("group", (name,), scenario)


def one_of(field: str, value: str, known: tuple[str, ...]) -> FieldErrors:
    if value not in known:
        yield field, f'"{value}" is not one of {", ".join(known)}'


def group(name: str, scenario: Scenario, *, light: bool | None) -> FieldErrors:
    peers: dict[str, PeersSpec] = scenario.topology.peers
    fitting = [each for each, spec in peers.items() if light is None or (spec.channels is None) == light]
    if name not in fitting:
        kind = {True: "without channels", False: "with channels", None: "of peers"}[light]
        there = f"are {', '.join(fitting)}" if fitting else "is none"
        yield "group", f'"{name}" is not a group {kind}; there {there}'


def simulated(field: str, groups: tuple[str, ...], scenario: Scenario) -> FieldErrors:
    """Require simulated peers, for workloads that need code inside the peer's process and not only its API."""
    yield from ours(field, groups, scenario)
    for name in groups:
        if name in clustered(scenario.topology):
            yield (
                field,
                f"groups without `frontends`; {name} are clusters, which do only what their API offers",
            )


def ours(
    field: str, groups: Iterable[str], scenario: Scenario, able: AbstractSet[str] = frozenset({OURS})
) -> FieldErrors:
    """Require groups whose implementation is in `able`; by default only ours."""
    for name in groups:
        spec = scenario.topology.peers.get(name)
        if spec is not None and spec.implementation not in able:
            yield (
                field,
                f"nodes of ours; {name} runs {spec.implementation}, which does not support this workload",
            )


def ways(ways: tuple[str, ...], known: tuple[str, ...]) -> FieldErrors:
    if not ways or not set(ways) <= set(known):
        yield "ways", f"a list of {', '.join(known)}"


def payers(field: str, names: tuple[str, ...], scenario: Scenario) -> FieldErrors:
    """Require the hub or groups with channels, which can pay and be paid."""
    if not names:
        yield field, f"a list of groups with channels, or {wl.HUB}"
    for name in names:
        if name != wl.HUB:
            yield from ((field, error_text) for _, error_text in group(name, scenario, light=False))


def ends(workload: wl.Payments | wl.Hodl | wl.PossiblePayments, scenario: Scenario) -> FieldErrors:
    """Who pays whom: two different nodes must be among them."""
    yield from payers("payers", workload.payers, scenario)
    yield from payers("payees", workload.payees, scenario)
    if not isinstance(workload, wl.PossiblePayments) and workload.amount_msat[0] > workload.amount_msat[1]:
        yield "amount_msat", "the smaller amount first"
    known = {*workload.payers, *workload.payees} & {wl.HUB, *scenario.topology.peers}
    if sum(1 if name == wl.HUB else scenario.topology.peers[name].count for name in known) < 2:
        yield "payees", "somebody other than the payer"


def process(what: str, known: Iterable[str]) -> FieldErrors:
    if what not in known:
        yield "what", f'"{what}" is not a process of this scenario; use one of {", ".join(known)}'
