"""The runs against the spec peer, and what their check blames on the node."""

import json
import re
from pathlib import Path

import pytest
from msgspec.structs import replace
from planting import planted
from typer.testing import CliRunner

from lnsim.commands.cli import app
from lnsim.spec_peer.choices import Choice, Choices
from lnsim.spec_peer.plan import draw_plan
from lnsim.spec_peer.run import run_plan
from node.channel import limits
from node.errors import PeerFault

REQUIREMENTS = Path(__file__).parents[3] / "docs/develop/requirements"


def only(choice):
    """The peer takes this choice at each opportunity, and no other."""
    return planted(Choices, "takes", lambda choices, asked: asked is choice and not choices.is_plain)


def splice_by_the_opener(seed):
    plan = draw_plan(seed)
    return replace(
        plan,
        is_opened_by_node=False,
        push_msat=plan.capacity_sat * 500,
        steps=(("peer_splices",),),
        closing_actions=(),
    )


def refuse_every_htlc(*_):
    raise PeerFault("a limit that no BOLT has")


@pytest.mark.parametrize("seed", [19, 21, 58, 69, 239])  # each finds a dead channel in 0.4.0
def test_the_node_gets_along_with_the_peer(seed):
    outcome = run_plan(draw_plan(seed))
    assert outcome.violations == ()
    assert outcome.totals["commitments"] > 0


def test_a_seed_repeats_its_trace():
    assert run_plan(draw_plan(2)) == run_plan(draw_plan(2))


def test_a_channel_that_a_splice_out_leaves_dead_is_noticed(monkeypatch):
    with only(Choice.SPLICE_OUT_TO_RESERVE):
        outcome = run_plan(splice_by_the_opener(2))
        assert (outcome.violations, outcome.totals["splices"], outcome.totals["closes"]) == ((), 1, 1)
        monkeypatch.setattr(limits, "MAX_HTLCS_FROM_RESERVE", 0)
        (violation,) = run_plan(splice_by_the_opener(2)).violations
    assert violation.startswith("the node cannot pay the peer")


def test_each_choice_names_a_requirement():
    tables = "".join(path.read_text() for path in REQUIREMENTS.glob("*.md"))
    assert {choice.requirement for choice in Choice} <= set(
        re.findall(r"^\| `([\w.]+)` \|", tables, re.MULTILINE)
    )


def explore(*arguments):
    return CliRunner().invoke(app, ["explore", "--spec-peer", "--jobs", "1", *arguments])


def test_explore_counts_clean_seeds(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    result = explore("--seeds", "1")
    assert result.exit_code == 0, result.output
    assert "1 seeds, 0 broken" in result.stdout
    assert "cooperative closes: 1" in result.stdout
    assert not list(tmp_path.iterdir())


def test_explore_reports_a_force_close_that_no_requirement_permits(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with planted(limits, "check_received", refuse_every_htlc):
        result = explore("--first", "2", "--seeds", "3", "--json")
    summary = json.loads(result.stdout)
    assert (result.exit_code, summary["seeds"], summary["broken"]) == (1, 1, [2])
    assert summary["reproduce"] == ["lnsim explore --spec-peer --first 2 --seeds 1"]
    assert "no requirement permits that" in (tmp_path / "spec-peer-2.txt").read_text()


@pytest.mark.parametrize("arguments", [["mine.yaml"], ["--against", "lnd"], ["--opponent"]])
def test_explore_refuses_another_source_of_seeds(arguments):
    result = explore(*arguments)
    assert result.exit_code not in {0, 1}
    assert "--spec-peer: draws its own channel" in result.output
