"""The invariants of books that are read before payments and after: channels alone tell, to the msat."""

from collections import deque
from types import SimpleNamespace

import pytest

from lnsim.report.result import CONSERVED
from lnsim.run.checks import balances
from lnsim.run.checks.invariants import check
from lnsim.run.checks.ledger import ExpectedBalances
from lnsim.run.checks.needs import ENDS_AGREE
from lnsim.scenario.model import Scenario

CAPACITY_SAT = 10


class Node:
    """Shows its channels as they are at each look; the last look stays."""

    def __init__(self, *looks):
        self.looks = deque(looks)

    async def call(self, name, **arguments):
        if name != "channels":
            return []
        return self.looks.popleft() if len(self.looks) > 1 else self.looks[0]


def channel(local_msat, *, peer, **changes):
    return {
        "channel_id": "aa" * 32,
        "node_id": peer,
        "phase": "normal",
        "usable": True,
        "capacity_sat": CAPACITY_SAT,
        "local_msat": local_msat,
        "remote_msat": CAPACITY_SAT * 1_000 - local_msat,
        "offered": 0,
        "received": 0,
        "offered_msat": 0,
        "received_msat": 0,
        **changes,
    }


async def close(hub_msat, *, bob=None, hub=(), moved_msat=2_000, had_guests=False):
    """The hub had 6,000 msat of a channel with Bob, payments moved some to him, and this is what is found: the broken invariants, and why."""
    rest_msat = CAPACITY_SAT * 1_000 - hub_msat
    after = channel(rest_msat, peer="hub") | (bob or {})
    nodes = {
        "hub": Node([channel(6_000, peer="bob")], [channel(hub_msat, peer="bob"), *hub]),
        "bob": Node([channel(4_000, peer="hub")], [after]),
    }
    ledger = ExpectedBalances(nodes, {"hub": "hub", "bob": "bob"})
    ledger.has_guests = had_guests
    before = await balances.read(nodes, None, ledger)
    ledger.settled("hub", "bob", moved_msat, 0, "hash")
    stage = SimpleNamespace(scenario=Scenario(duration_s=1), hub=None, inspect=nothing)
    checks, complaints = await check(stage, ledger, before, await balances.read(nodes, None, ledger), 0)
    return {each.text for each in checks if not each.holds}, complaints


async def nothing():
    return ()


async def test_consistent_balances_pass():
    assert await close(4_000) == (set(), [])


@pytest.mark.parametrize(("hub_msat", "bob"), [(4_001, None), (3_999, None), (4_000, {"local_msat": 5_999})])
async def test_a_msat_too_many_or_too_few_is_named(hub_msat, bob):
    broken, complaints = await close(hub_msat, bob=bob)
    assert CONSERVED in broken
    assert any("1 msat that no payment explains" in complaint for complaint in complaints)


async def test_a_channel_that_is_no_longer_open():
    _, complaints = await close(4_000, bob={"phase": "shutting_down"})
    assert "bob: channel aaaaaaaa is no longer open" in complaints


async def test_a_force_close_is_reported_with_the_nodes_reason():
    _, complaints = await close(4_000, bob={"phase": "shutting_down", "failure": "HTLC 7 has expired"})
    assert "bob: channel aaaaaaaa is no longer open: 'HTLC 7 has expired'" in complaints


async def test_an_htlc_that_stays(monkeypatch):
    monkeypatch.setattr(balances, "QUIET_TIMEOUT_S", 0.1)
    _, complaints = await close(4_000, bob={"offered": 1, "offered_msat": 100, "local_msat": 5_900})
    assert "channel aaaaaaaa: 1 HTLCs left" in complaints
    assert any("all channels at rest" in complaint for complaint in complaints)


async def test_guests_and_their_channels_are_left_out():
    """Somebody paid through us: balances may be anything, as long as both ends agree."""
    guest = channel(1, peer="a guest", channel_id="bb" * 32, usable=False)
    assert await close(3_000, hub=[guest], had_guests=True) == (set(), [])
    broken, _ = await close(3_000, bob={"local_msat": 1}, had_guests=True)
    assert broken == {ENDS_AGREE}
