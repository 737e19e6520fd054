"""Who renews what it says without end is heard now and then, and its last word counts."""

import pytest

from node.gossip import rate_limit as module
from node.gossip.rate_limit import MAX_AT_ONCE, GossipRateLimiter

CHANNEL = 700 << 40 | 1 << 16
INTERVAL_S = 60.0


def test_a_storm_of_updates_becomes_a_few_and_the_newest(pen):
    renewals = GossipRateLimiter()
    storm = [pen.update(CHANNEL, "a", 0, timestamp=1_000 + n) for n in range(100)]
    passed = [raw for raw in storm if renewals.may_pass(raw, 1, 0.0)]
    assert passed == storm[:MAX_AT_ONCE]
    assert renewals.due(INTERVAL_S - 1) == []
    assert [held.raw for held in renewals.due(INTERVAL_S)] == storm[-1:]
    assert len(renewals) == 0


def test_each_direction_and_node_has_its_own_rate_limit(pen):
    renewals = GossipRateLimiter()
    for n in range(MAX_AT_ONCE):
        assert renewals.may_pass(pen.update(CHANNEL, "a", 0, timestamp=1 + n), 1, 0.0)
    assert renewals.may_pass(pen.update(CHANNEL, "b", 1, timestamp=1), 1, 0.0)
    assert renewals.may_pass(pen.announce("a"), 1, 0.0)


def test_an_update_older_than_the_held_one_is_dropped(pen):
    renewals = GossipRateLimiter()
    for timestamp in (*range(1, MAX_AT_ONCE + 1), 90, 80):
        renewals.may_pass(last := pen.update(CHANNEL, "a", 0, timestamp=timestamp), timestamp, 0.0)
    (held,) = renewals.due(INTERVAL_S)
    assert held.raw != last
    assert held.origin == 90


def test_the_rate_limiter_is_bounded(pen, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(module, "MAX_RENEWED", 3)
    renewals = GossipRateLimiter()
    for number in range(9):
        assert renewals.may_pass(pen.update(CHANNEL + number, "a", 0), 1, 0.0)
    assert len(renewals) == 3
