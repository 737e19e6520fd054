"""The scorer: how each outcome of an HTLC changes the chance of the next."""

import numpy as np
import pytest
from small_graph import BLOCK, CAPACITY_SAT

from node.pathfinding.liquidity import HALF_LIFE_S, OFFLINE, LiquidityScorer
from node.pathfinding.observations import (
    ChannelDirection,
    ChannelOutage,
    HoldTime,
    LiquidityObservation,
    SettledAmount,
)
from node.pathfinding.routes import find_routes
from node.pathfinding.topology import RoutingGraph

CAPACITY_MSAT = CAPACITY_SAT * 1000
TENTH = CAPACITY_MSAT // 10


class Scorer:
    def __init__(self, net):
        self.net, self.topology, self.liquidity = net, RoutingGraph(net.graph), LiquidityScorer()

    def channel(self, ends, scid=None):
        one, two = map(self.net.pen.node, ends)
        return ChannelDirection(scid or self.net.scids[ends], int(one > two))

    def learn(self, *lessons, now_s=0.0):
        self.liquidity.learn(self.topology, lessons, now_s)

    def chance(self, channel, amount_msat, now_s=0.0, held_msat=0):
        edge = self.topology.edges_of(channel.short_channel_id)[channel.direction]
        rows = self.liquidity.edge_rows(self.topology)[[edge]]
        capacity, held = np.array([CAPACITY_MSAT]), np.array([held_msat])
        return self.liquidity.chances(rows, capacity, held, amount_msat, now_s)[0]

    def peer(self, now_s=0.0):
        """By which A pays C."""
        (route,) = find_routes(self.topology, self.liquidity, self.net.request("C", 50_000, "B", "D"), now_s)
        return "B" if route[0].node_id == self.net.pen.node("B") else "D"


@pytest.fixture
def scorer(diamond):
    return Scorer(diamond)


def test_balances_are_expected_near_the_ends_of_a_channel(scorer):
    chances = [scorer.chance(scorer.channel("BC"), tenths * TENTH) for tenths in range(11)]
    assert chances == sorted(chances, reverse=True)
    assert chances[0] - chances[1] > 3 * (chances[4] - chances[5])
    assert chances[-1] > 0


def test_bounds_narrow_the_chances_and_fade(scorer):
    channel = scorer.channel("BC")
    before = [scorer.chance(channel, tenths * TENTH) for tenths in (2, 4, 6)]
    scorer.learn(
        LiquidityObservation(channel, 2 * TENTH, True), LiquidityObservation(channel, 6 * TENTH, False)
    )
    now = [scorer.chance(channel, tenths * TENTH) for tenths in (2, 4, 6)]
    assert now == pytest.approx([1, 0.45, 0], abs=0.03)
    later = [scorer.chance(channel, tenths * TENTH, 20 * HALF_LIFE_S) for tenths in (2, 4, 6)]
    assert later == pytest.approx(before, abs=0.01)


def test_the_newer_of_two_contradicting_bounds_holds(scorer):
    channel = scorer.channel("BC")
    scorer.learn(
        LiquidityObservation(channel, 6 * TENTH, True), LiquidityObservation(channel, 2 * TENTH, False)
    )
    assert scorer.chance(channel, 2 * TENTH) < 0.01 < scorer.chance(channel, TENTH) < 0.5
    scorer.learn(LiquidityObservation(channel, 5 * TENTH, True))
    assert scorer.chance(channel, 6 * TENTH) > 0.5


def test_a_settled_payment_moves_the_balance(scorer):
    forth, back = scorer.channel("BC"), scorer.channel("CB")
    scorer.learn(SettledAmount(forth, 6 * TENTH))
    assert scorer.chance(forth, 6 * TENTH) < 0.01
    assert 0.5 < scorer.chance(forth, TENTH) < 1
    assert scorer.chance(back, 6 * TENTH) == 1
    scorer.learn(LiquidityObservation(forth, 6 * TENTH, True))
    assert scorer.chance(forth, 7 * TENTH) > 0.5, "others have refilled it"


def test_what_htlcs_hold_counts_against_the_balance(scorer):
    channel = scorer.channel("BC")
    scorer.learn(LiquidityObservation(channel, 2 * TENTH, False, held_msat=3 * TENTH))
    assert scorer.chance(channel, 2 * TENTH, held_msat=3 * TENTH) < 0.01 < scorer.chance(channel, 4 * TENTH)


def test_a_failure_bounds_parallel_channels_that_ask_no_more(net):
    tried, same, dearer = range(BLOCK, BLOCK + 3)
    for scid, ppm in ((tried, 10), (same, 10), (dearer, 20)):
        net.graph.add_channel(net.pen.channel(scid, "B", "C"), CAPACITY_SAT)
        net.terms("B", "C", scid=scid, ppm=ppm, maximum_msat=CAPACITY_MSAT)
    scorer = Scorer(net)
    scorer.learn(LiquidityObservation(scorer.channel("BC", tried), TENTH, False))
    assert scorer.chance(scorer.channel("BC", same), TENTH) < 0.01
    assert scorer.chance(scorer.channel("BC", dearer), TENTH) > 0.5


def test_a_failed_node_is_penalized_until_it_is_seen_or_time_has_passed(scorer):
    node = scorer.net.pen.node("B")
    scorer.learn(ChannelOutage(scorer.channel("CB"), node))
    assert scorer.liquidity.online(node, 0) < 0.2
    assert scorer.liquidity.online(node, 20 * HALF_LIFE_S) == pytest.approx(1 - OFFLINE, abs=0.001)
    scorer.learn(LiquidityObservation(scorer.channel("AB"), 1, True))
    assert scorer.liquidity.online(node, 0) > 0.99


def test_a_node_that_holds_htlcs_long_is_avoided(scorer):
    node = scorer.net.pen.node("B")
    scorer.learn(HoldTime(node, 0.5))
    assert scorer.peer() == "B"
    scorer.learn(HoldTime(node, 30.0))
    assert (scorer.peer(), scorer.peer(20 * HALF_LIFE_S)) == ("D", "B")


def test_the_only_route_is_tried_whatever_was_learned(scorer):
    scorer.learn(ChannelOutage(scorer.channel("BC"), scorer.net.pen.node("C")))
    assert find_routes(scorer.topology, scorer.liquidity, scorer.net.request("C", 50_000, "B"), 0.0)


def test_the_oldest_entries_make_room(diamond, monkeypatch):
    monkeypatch.setattr("node.pathfinding.liquidity.MAX_ENTRIES", 100)
    scorer = Scorer(diamond)
    channel = scorer.channel("BC")
    scorer.learn(LiquidityObservation(channel, TENTH, False))
    for alias in range(100):
        assert scorer.chance(channel, TENTH) < 0.01
        scorer.learn(LiquidityObservation(ChannelDirection((1 << 64) - 1 - alias, 0), 5, False))
    assert len(scorer.liquidity) == 100
    assert scorer.chance(channel, TENTH) > 0.5
