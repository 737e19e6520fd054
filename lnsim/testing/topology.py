"""The scenario that the arguments of a `Cluster` describe."""

from collections.abc import Mapping, Sequence
from pathlib import Path

from msgspec.structs import asdict, replace

from lnsim.scenario.load import as_text, load
from lnsim.scenario.model import OURS, Scenario
from lnsim.scenario.network import SinglePeerSpec
from lnsim.scenario.workloads import HUB
from node.errors import Invalid

Peers = int | Sequence[str] | Mapping[str, str]


def scenario_of(
    peers: Peers,
    channels: Sequence[tuple[str, str]] | None,
    frontends: int,
    capacity_sat: int,
    settings: Mapping[str, object],
) -> Scenario:
    """Raises Refused."""
    if isinstance(peers, str):
        raise Invalid(f"peers: {peers!r} is a string; give a number, or names as in [{peers!r}]")
    names = [f"peer{number + 1}" for number in range(peers)] if isinstance(peers, int) else list(peers)
    if len(set(names)) < len(names) or (isinstance(peers, int) and peers < 0):
        raise Invalid(f"peers: {peers!r} is invalid; give 0 or more, or names that differ")
    kinds = peers if isinstance(peers, Mapping) else dict.fromkeys(names, OURS)
    for ends in channels or ():
        if len(ends) != 2 or ends[0] == ends[1] or not {*ends} <= {HUB, *names}:
            raise Invalid(f"channels: {ends!r} is invalid; give two of {', '.join([HUB, *names])}")
    # A scenario file may not set these, since its run does.
    api = {key: settings[key] for key in ("api", "api_password") if key in settings}
    others = {key: value for key, value in settings.items() if key not in api}
    with_hub = {"capacity_sat": capacity_sat, "each": int(channels is None)}
    topology = {
        "cluster": {"frontends": frontends, "backend": others},
        "peers": {name: {"count": 1, "implementation": kinds[name], "channels": with_hub} for name in names},
        "channels": [{"of": list(ends), "capacity_sat": capacity_sat} for ends in channels or ()],
    }
    fields = {"duration_s": 1, "modes": ["cluster"], "topology": topology}
    scenario = load(Path("Cluster"), text=as_text(fields))
    named = {name: SinglePeerSpec(**asdict(spec)) for name, spec in scenario.topology.peers.items()}
    cluster = replace(scenario.topology.cluster, backend=scenario.topology.cluster.backend | api)
    return replace(scenario, topology=replace(scenario.topology, cluster=cluster, peers=dict(named)))
