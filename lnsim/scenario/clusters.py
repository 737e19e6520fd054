"""Clusters in a scenario beyond one backend with its frontends: a standby, and peers that are clusters themselves."""

import math

from lnsim.scenario import workloads as wl
from lnsim.scenario.model import (
    DIRECT,
    MIN_QUOTA_S,
    OURS,
    ClusterSpec,
    FieldErrors,
    HostsSpec,
    PeersSpec,
    Scenario,
    Topology,
)
from lnsim.scenario.network import node_names

MAX_CLUSTERS = 16  # beside the node under test: each is several processes of a hundred megabytes
BACKENDS = (wl.BACKEND, "backend2")  # as processes; which of them leads changes
TAKEOVERS = "backend.takeovers"
IN_THE_WORLD = "[world] for this: a real PostgreSQL, which a standby needs,"


def clustered(topology: Topology) -> dict[str, PeersSpec]:
    """Groups whose peers are clusters."""
    return {group: spec for group, spec in topology.peers.items() if spec.frontends}


def process_names(node: str, frontends: int) -> list[str]:
    """Its backend, then its frontends: `backend`, `f1` ... of the node under test, `banks1.backend` ... of others."""
    own = [wl.BACKEND, *(f"f{number}" for number in range(1, frontends + 1))]
    return own if node == wl.HUB else [f"{node}.{name}" for name in own]


def other_processes(topology: Topology) -> list[str]:
    """The process names of all peers that are clusters."""
    return [
        process
        for group, spec in clustered(topology).items()
        for node in node_names(group, spec)
        for process in process_names(node, spec.frontends)
    ]


def cpu_limits(cluster: ClusterSpec) -> dict[str, float]:
    """The cores of each process of the node under test that has a limit."""
    backend, *frontends = process_names(wl.HUB, cluster.frontends)
    cores = dict.fromkeys(BACKENDS if cluster.standby else (backend,), cluster.hosts.backend_cores)
    cores |= dict.fromkeys(frontends, cluster.hosts.frontend_cores)
    return {name: limit for name, limit in cores.items() if limit is not None}


def cluster_errors(scenario: Scenario) -> FieldErrors:
    if not scenario.topology.cluster.frontends:
        yield from _standalone(scenario)
    yield from _hosts(scenario)
    groups, has_standby = clustered(scenario.topology), scenario.topology.cluster.standby
    for name, spec in groups.items():
        path = f"topology.peers.{name}"
        if spec.implementation != OURS:
            yield f"{path}.frontends", f"for nodes of ours; leave it out for {spec.implementation}"
        if spec.channels is None:
            yield f"{path}.channels", "{} for channels with the hub, or name the group in topology.channels"
        if spec.through != DIRECT:
            yield f"{path}.through", "clusters cannot connect through Tor"
    if sum(spec.count for spec in groups.values()) > MAX_CLUSTERS:
        yield "topology.peers", f"at most {MAX_CLUSTERS} peers with frontends: each is several processes"
    for number, workload in enumerate(scenario.workloads):
        is_for_one = isinstance(workload, wl.DatabaseAway) and workload.leader_alone
        if is_for_one and not has_standby:
            yield f"workloads[{number}].leader_alone", "needs topology.cluster.standby: true"
        if has_standby and scenario.modes != ("world",):
            if is_for_one:
                yield "modes", f"{IN_THE_WORLD} is away for both backends or for none"
            if isinstance(workload, wl.SlowDisk):
                yield "modes", f"{IN_THE_WORLD} can't be given a slow disk"


def cluster_only(scenario: Scenario, where: str, why: str) -> FieldErrors:
    if scenario.modes != ("cluster",):
        yield "modes", f"[cluster] where {where}: world mode {why}"


def _hosts(scenario: Scenario) -> FieldErrors:
    hosts, path = scenario.topology.cluster.hosts, "topology.cluster.hosts"
    if hosts != HostsSpec():
        yield from cluster_only(scenario, f"{path} is set", "has no processes to limit")
    for field, cores in (("backend_cores", hosts.backend_cores), ("frontend_cores", hosts.frontend_cores)):
        if cores is not None and round(cores * hosts.period_s, 6) < MIN_QUOTA_S:
            least_s = math.ceil(MIN_QUOTA_S / cores * 1_000) / 1_000
            why = f"{cores:g} cores get less than the kernel's minimum of 1 ms in a period of {hosts.period_s:g} s"
            yield f"{path}.{field}", f"{why}; raise it, or set period_s to {least_s:g}"


def _standalone(scenario: Scenario) -> FieldErrors:
    """With `frontends: 0` the node is one process, called backend."""
    cluster = scenario.topology.cluster
    remedy = "needs frontends; set topology.cluster.frontends to 1 or more"
    yield from cluster_only(scenario, "topology.cluster.frontends is 0", "has no standalone hub")
    for field in ("standby", "tor", "max_connections"):
        if getattr(cluster, field) != getattr(ClusterSpec(), field):
            yield f"topology.cluster.{field}", remedy
    for number, workload in enumerate(scenario.workloads):
        if isinstance(workload, wl.LinkFault | wl.RollingRestart | wl.SlowDisk | wl.DatabaseAway):
            yield f"workloads[{number}].run", f"{workload.__struct_config__.tag} {remedy}"
        if isinstance(workload, wl.Kill | wl.Restart | wl.Pause) and workload.what == wl.ANY_FRONTEND:
            yield f"workloads[{number}].what", f"{workload.what} {remedy}"
