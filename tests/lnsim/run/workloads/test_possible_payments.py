"""What a maximum flow can carry has to settle: the flow, the workload, and that it notices a payer who gives up."""

import pytest
from msgspec.structs import replace

from lnsim.commands.explore.generate import scenario_of, with_faults
from lnsim.commands.explore.world import find_violations
from lnsim.run.checks.max_flow import Edge, known_to, path_widths_sat
from lnsim.scenario import workloads as wl
from lnsim.scenario.check import check
from node.errors import Refused

SEED = 216  # one relay, a small burst and three dead ends


def test_a_flow_undoes_a_wide_path_that_blocks_two_others():
    rooms = {"sa": 10, "ab": 10, "bt": 10, "sb": 8, "at": 7}
    edges = [Edge(*ends, sat, is_public=True) for ends, sat in rooms.items()]
    assert path_widths_sat("s", "t", edges) == [7, 7, 3]
    assert path_widths_sat("t", "s", edges) == []


def test_private_channels_count_at_the_payer_and_between_a_public_peer_and_the_payee():
    edges = [Edge(*ends, 1, is_public=ends == "ab") for ends in ("sa", "ab", "bt", "bc", "ct")]
    assert [edge.sender + edge.receiver for edge in known_to("s", "t", edges)] == ["sa", "ab", "bt"]


def test_it_needs_a_quiet_network():
    scenario = with_faults(scenario_of(SEED), SEED)
    check(scenario)
    with pytest.raises(Refused, match="needs a quiet network"):
        check(replace(scenario, workloads=(*scenario.workloads, wl.Mine())))


@pytest.mark.exploration
def test_the_node_holds_and_a_payer_that_never_pauses_is_noticed(monkeypatch):
    scenario = with_faults(scenario_of(SEED), SEED)
    assert find_violations(scenario, SEED) == ()
    monkeypatch.setattr("node.payment.retries.LAST_TRY_S", 1_000.0)
    assert "possible payments of 1,000 sat to shop1 at once failed" in find_violations(scenario, SEED)[0]
