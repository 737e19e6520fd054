"""What a file may say of a standby and of peers that are clusters."""

import pytest

from lnsim.scenario.load import load
from node.errors import Refused

BANKS = "{peers: {banks: {count: 1, frontends: 2, channels: {}}}}"
PAIR = "{cluster: {standby: true}}"


@pytest.mark.parametrize(
    ("topology", "workload", "words"),
    [
        (BANKS, "{run: kill, what: banks1}", "one of .* banks1.backend, banks1.f1, banks1.f2"),
        (BANKS, "{run: kill, what: standby}", '"standby" is not a process'),
        (BANKS, "{run: cheat, group: banks}", "group: groups without `frontends`"),
        (BANKS, "{run: database_away, leader_alone: true}", "needs topology.cluster.standby"),
        (PAIR, "{run: database_away, leader_alone: true}", r"modes: \[world\]"),
        (PAIR, "{run: slow_disk}", r"modes: \[world\]"),
        ("{peers: {banks: {count: 1, frontends: 2}}}", "", "topology.peers.banks.channels"),
        ("{peers: {banks: {count: 17, frontends: 1, channels: {}}}}", "", "at most 16"),
    ],
)
def test_an_invalid_cluster_is_refused_with_the_remedy(tmp_path, topology, workload, words):
    path = tmp_path / "wrong.yaml"
    path.write_text(f"# A claim.\nduration_s: 5\ntopology: {topology}\nworkloads: [{workload}]\n")
    with pytest.raises(Refused, match=words):
        load(path)
