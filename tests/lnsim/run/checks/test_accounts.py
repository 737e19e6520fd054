"""Accounts that are opened before payments and closed after: channels alone tell, to the msat."""

from collections import deque

import pytest

from lnsim.run.checks import books
from lnsim.run.checks.accounts import Accounts

CAPACITY_SAT = 10


class Node:
    """Shows its channels as they are at each look; the last look stays."""

    def __init__(self, *looks):
        self.looks = deque(looks)

    async def call(self, name, **arguments):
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
    """The hub had 6,000 msat of a channel with Bob, payments moved some to him, and this is what is found."""
    rest_msat = CAPACITY_SAT * 1_000 - hub_msat
    after = channel(rest_msat, peer="hub") | (bob or {})
    nodes = {
        "hub": Node([channel(6_000, peer="bob")], [channel(hub_msat, peer="bob"), *hub]),
        "bob": Node([channel(4_000, peer="hub")], [after]),
    }
    accounts = await Accounts.open(nodes, {"hub": "hub", "bob": "bob"})
    accounts.ledger.settled("hub", "bob", moved_msat, 0, "hash")
    return await accounts.close(had_guests=had_guests)


async def test_books_that_balance():
    found = await close(4_000)
    assert (found.msat_conserved, found.htlcs_lost, found.channels_closed, found.complaints) == (
        True,
        0,
        0,
        (),
    )


@pytest.mark.parametrize(("hub_msat", "bob"), [(4_001, None), (3_999, None), (4_000, {"local_msat": 5_999})])
async def test_a_msat_too_many_or_too_few_is_named(hub_msat, bob):
    found = await close(hub_msat, bob=bob)
    assert not found.msat_conserved
    assert found.complaints


async def test_a_channel_that_is_no_longer_open(monkeypatch):
    monkeypatch.setattr(books, "QUIET_TIMEOUT_S", 0.1)
    found = await close(4_000, bob={"phase": "shutting_down"})
    assert found.channels_closed == 1


async def test_an_htlc_that_stays(monkeypatch):
    monkeypatch.setattr(books, "QUIET_TIMEOUT_S", 0.1)
    found = await close(4_000, bob={"offered": 1, "offered_msat": 100, "local_msat": 5_900})
    assert found.htlcs_lost == 1
    assert any("all channels at rest" in complaint for complaint in found.complaints)


async def test_guests_and_their_channels_are_left_out():
    """Somebody paid through us: balances may be anything, as long as both ends agree."""
    guest = channel(1, peer="a guest", channel_id="bb" * 32, usable=False)
    assert (await close(3_000, hub=[guest], had_guests=True)).msat_conserved
    assert not (await close(3_000, bob={"local_msat": 1}, had_guests=True)).msat_conserved
