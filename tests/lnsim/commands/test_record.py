"""A node's forwards become a scenario that does the same again, and that tells nobody whose they were."""

import random

import pytest

from lnsim.commands.record.history import RecordedForward
from lnsim.commands.record.replay import MAX_MOVED_SAT, scenario_of
from lnsim.commands.run.show import QuietDisplay
from lnsim.commands.world_run import run_world
from lnsim.run.runner import RunInvocation
from lnsim.scenario.load import dump, load
from node.errors import Refused

HOUR_S = 3_600.0


def evening(count=900, sat=50_000, seed=1):
    """Of one node: most go from one channel to another, and more of them late than early."""
    draw = random.Random(seed)
    channels = [f"{draw.randrange(10**6)}x{number}x0" for number in range(12)]
    times = sorted(1.7e9 + HOUR_S * draw.random() ** 0.5 for _ in range(count))
    forwards = []
    for at_s in times:
        pair = channels[:2] if draw.random() < 0.6 else draw.sample(channels, 2)
        forwards.append(RecordedForward(at_s, *pair, round(sat * 1_000 * draw.lognormvariate(0, 1))))
    return forwards


def written(tmp_path, scenario):
    path = tmp_path / "replay.yaml"
    path.write_text(dump(scenario))
    return path


@pytest.mark.exploration
def test_a_replay_runs_and_is_like_what_was(tmp_path):
    forwards = evening(count=300)
    result = run_world(
        load(written(tmp_path, scenario_of(forwards, 20.0))),
        1,
        RunInvocation("world", "", ""),
        QuietDisplay(),
    )
    assert result.holds, result
    assert result.metrics["payments.settled"] == pytest.approx(300, rel=0.25)
    per_s = result.series["payments.settled_per_s"].values
    assert sum(per_s[10:]) > 2 * sum(per_s[:10]), "three quarters came in the second half"


def test_pairs_rates_and_amounts_are_kept_and_blurred(tmp_path):
    forwards = evening()
    scenario = load(written(tmp_path, scenario_of(forwards)))
    assert scenario.duration_s == 60
    assert scenario.claim.startswith("What a real node forwarded, 60 times as fast")
    first = scenario.workloads[0]
    assert (first.payers, first.payees) == (("peer1",), ("peer2",))
    assert sum(stage.rate_per_s for stage in first.stages) / len(first.stages) == pytest.approx(9, rel=0.2)
    assert first.amount_msat == (10_000_000, 200_000_000)
    text = dump(scenario)
    assert not any(channel in text for each in forwards for channel in (each.in_channel, each.out_channel))


def test_very_large_amounts_are_scaled_down(tmp_path):
    scenario = load(written(tmp_path, scenario_of(evening(sat=5_000_000))))
    assert max(spec.channels.capacity_sat for spec in scenario.topology.peers.values()) <= 4 * MAX_MOVED_SAT


def test_a_few_forwards_are_no_replay():
    with pytest.raises(
        Refused, match="3 forwards are too few for a replay, 20 make one: try a longer --last"
    ):
        scenario_of(evening(count=3))
