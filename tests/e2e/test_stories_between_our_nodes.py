"""Stories between two of our nodes on the embedded chain: a sound one is clean, and the checks notice what is not."""

import asyncio

import pytest
from lnsim_command import lnsim

from lnsim.stories import checks, model
from lnsim.stories.player import play

pytestmark = pytest.mark.e2e

CAST = """
a: {implementation: lnnode, options: [channels.max_accepted_htlcs=2]}
b: {implementation: lnnode, options: [%s]}
dialer: b
embedded_chain: true
steps:
  - {do: open, by: a, push_sat: 300000}
  - {do: confirm}
"""
STEPS = """\
  - {do: hold, by: b, amount_msat: 354000, count: 3}
  - {do: feerate, per_kw: 5000}
  - {do: restart, by: a, kill: true, blocks: 2}
  - {do: release}
  - {do: splice, by: b, amount_sat: 100000}
  - {do: reorg, empty: true}
  - {do: pay, by: a, amount_msat: 5000000, count: 2}
  - {do: cut, overlap_s: 0.5}
  - {do: policy, by: b, ppm: 777}
  - {do: open, by: b, sat: 300000, announce: false}
  - {do: confirm}
  - {do: close, by: a, channel: 1}
"""


async def test_a_saved_story_is_replayed_and_is_clean(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    await asyncio.to_thread(
        (tmp_path / "story.yaml").write_text, CAST % "channels.dust_limit_sat=546" + STEPS
    )
    status, result, errors = await lnsim("run", "story.yaml", "--json")
    assert (status, result["failed_check"], result["details"]) == (0, "", []), errors
    assert result["steps"][:8] == ["done"] * 8
    assert result["steps"][-5:] == ["done"] * 5


async def test_a_channel_that_is_usable_and_carries_nothing_fails_its_story(tmp_path, monkeypatch):
    monkeypatch.setattr(checks, "PAYMENT_PATIENCE_S", 0.0)
    story = model.load(CAST % "channels.max_htlc_value_in_flight_msat=2000000", "story")
    result = await play(story, tmp_path / "logs")
    assert (result.failed_check, result.checked_channels) == (checks.PAYMENTS, 0)
    assert "a has 700,000 of 1,000,000 sat in channel 0, and cannot pay" in result.details[0]
    assert "peer_up" in await asyncio.to_thread((tmp_path / "logs" / "b-lnnode.log").read_text)
