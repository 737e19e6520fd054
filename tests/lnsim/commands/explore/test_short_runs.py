"""Short runs: any ten seeds have all of them, they come first, and the node passes them."""

from itertools import count

import pytest
from msgspec.structs import replace

from lnsim.commands.explore.generate import with_faults
from lnsim.commands.explore.search import search, try_seed
from lnsim.commands.explore.short_runs import among, short_run
from lnsim.commands.explore.world import first_violations
from lnsim.scenario import workloads as wl
from lnsim.scenario.check import check
from lnsim.scenario.load import dump, load
from node.errors import Refused


def fails_in_sweeps(scenario, seed):
    return ("lost",) if "sweeps" in getattr(scenario.workloads[0], "areas", ()) else ()


def with_areas(*areas):
    return replace(short_run(0), workloads=(replace(short_run(0).workloads[0], areas=areas),))


@pytest.mark.parametrize("first", [0, 33, 1_007])
def test_any_ten_seeds_have_every_area_in_a_scenario_that_a_file_can_hold(first, tmp_path):
    scenarios = [short_run(seed) for seed in among(range(first, first + 10))]
    assert {area for each in scenarios for area in getattr(each.workloads[0], "areas", ())} >= set(
        wl.CALM_AREAS
    )
    for scenario in scenarios:
        (tmp_path / "explore.yaml").write_text(dump(scenario))
        assert load(tmp_path / "explore.yaml") == scenario


def test_they_come_first_and_each_seed_has_one_result_that_it_alone_reproduces():
    results = list(search(None, iter(range(7, 17)), 1, None, fails_in_sweeps))
    assert [each.seed for each in results] == [13, 15, 7, 8, 9, 10, 11, 12, 14, 16]
    assert try_seed(None, 13, fails_in_sweeps).scenario == results[0].scenario == short_run(13)


def test_the_first_seed_runs_however_little_time_there_is():
    assert [each.seed for each in search(None, count(), 1, 0.0, fails_in_sweeps)] == [0]


def test_exploring_one_adds_no_faults():
    assert all(len(with_faults(short_run(0), seed).workloads) == 1 for seed in range(10))


@pytest.mark.parametrize(
    ("areas", "words"),
    [
        (("relay", "wallet"), "brings its own faults"),
        (("tower_server",), "needs a tower"),
        (("sweeps",), "needs 4 peers"),
    ],
)
def test_an_area_that_the_scenario_cannot_run_is_refused(areas, words):
    with pytest.raises(Refused, match=words):
        check(with_areas(*areas))


@pytest.mark.exploration
@pytest.mark.parametrize("seed", [*range(4), 7, 8])
def test_the_node_passes(seed):
    assert first_violations(short_run(seed), seed) == ()


@pytest.mark.exploration
def test_a_run_ends_at_its_first_violation(monkeypatch):
    """The case leaves peers offline, which the final checks would wait for and report too."""
    monkeypatch.setattr("node.channel.onchain.claims.PENALTY", b"")
    (violation,) = first_violations(short_run(3), 3)
    assert "does not sweep a revoked output" in violation
