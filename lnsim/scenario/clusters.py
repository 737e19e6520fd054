"""Clusters in a scenario beyond one backend with its frontends: a standby, and peers that are clusters themselves."""

from lnsim.scenario import workloads as wl
from lnsim.scenario.model import DIRECT, OURS, ClusterSpec, Complaints, PeersSpec, Scenario, Topology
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


def cluster_complaints(scenario: Scenario) -> Complaints:
    if not scenario.topology.cluster.frontends:
        yield from _standalone(scenario)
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


def cluster_only(scenario: Scenario, where: str, why: str) -> Complaints:
    if scenario.modes != ("cluster",):
        yield "modes", f"[cluster] where {where}: world mode {why}"


def _standalone(scenario: Scenario) -> Complaints:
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
