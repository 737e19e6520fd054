"""`--unreached` lists the transitions that no seed has made."""

import json

import pytest
from typer.testing import CliRunner

from lnsim.commands.cli import app
from lnsim.commands.explore.generate import scenario_of, with_faults
from lnsim.commands.explore.pairs import never_drawn, pairs_of

FORCE_CLOSE = """\
# A channel is closed by force.
duration_s: 3
topology:
  peers:
    payers: {count: 1, channels: {each: 1}}
workloads:
  - {run: force_close, group: payers, by: hub}
"""


@pytest.mark.exploration
def test_a_force_close_reaches_claims_and_no_splice(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "close.yaml").write_text(FORCE_CLOSE)
    result = CliRunner().invoke(
        app, ["explore", "close.yaml", "--seeds", "1", "--jobs", "1", "--unreached", "--json"]
    )
    summary = json.loads(result.stdout)
    assert {"channel: normal -> force_closed", "to_local claim: open -> spent"} <= set(summary["reached"])
    assert "splice: none -> negotiating" in summary["unreached"]
    assert "link: none -> up" in summary["reached"]
    assert "reorg with splice" in summary["never_together"]
    assert set(summary["reached"]).isdisjoint(summary["unreached"])


def test_other_kinds_of_seeds_are_refused():
    result = CliRunner().invoke(app, ["explore", "--unreached", "--opponent"])
    assert "applies only to plain seeds" in result.output


def test_a_thousand_seeds_draw_every_pair_that_is_not_excluded():
    drawn = {pair for seed in range(1_000) for pair in pairs_of(with_faults(scenario_of(seed), seed))}
    assert never_drawn(drawn) == []
