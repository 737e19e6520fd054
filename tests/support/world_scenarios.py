"""A small scenario under given workloads, and the digest of its trace."""

from lnsim.commands.run.show import QuietDisplay
from lnsim.commands.world_run import run_world
from lnsim.run.runner import RunInvocation
from lnsim.scenario import workloads as wl
from lnsim.scenario.model import ChannelsSpec, ClusterSpec, PeersSpec, Scenario, Topology

ORIGIN = RunInvocation("world", "", "")
PEERS = Topology(
    cluster=ClusterSpec(frontends=2), peers={"payers": PeersSpec(count=3, channels=ChannelsSpec())}
)
PAYING = wl.Payments(payers=("payers", "hub"), payees=("payers", "hub"), rate_per_s=5.0, timeout_s=20.0)


def under(*faults, topology=PEERS, duration_s=7.0):
    return Scenario(duration_s=duration_s, topology=topology, workloads=(PAYING, *faults))


def digest(scenario, seed, path):
    """Of the trace, and the run's result."""
    result = run_world(scenario, seed, ORIGIN, QuietDisplay(), path)
    return path.read_bytes(), result
