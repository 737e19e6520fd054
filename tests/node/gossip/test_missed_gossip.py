"""Who is asked again, from which block on, and how often."""

from itertools import pairwise

from node.gossip.missed_gossip import FIRST_PAUSE_S, MAX_PAUSE_S, MissedGossip


def scid(height):
    return height << 40 | 1 << 16


def test_a_peer_is_asked_from_the_first_block_of_what_was_missed(pen):
    repairs = MissedGossip()
    repairs.miss(1, pen.channel(scid(700), "a", "b"), 0)
    repairs.miss(1, pen.update(scid(650), "a", 0), 1)
    repairs.miss(2, pen.update(scid(800), "a", 0), 1)
    repairs.miss(3, pen.announce("a"), 1)  # says itself again
    repairs.miss(4, pen.update(scid(1), "a", 0), 1)
    repairs.leave(4)
    assert repairs.due(FIRST_PAUSE_S - 1) == []
    assert repairs.due(FIRST_PAUSE_S) == [(1, 650)]
    assert repairs.due(FIRST_PAUSE_S + 1) == [(2, 800)]


def test_a_peer_whose_gossip_is_often_missed_is_queried_less_often(pen):
    repairs, raw, asked_s = MissedGossip(), pen.channel(scid(700), "a", "b"), []
    for now_s in range(3_000):
        repairs.miss(1, raw, now_s)
        if repairs.due(now_s):
            asked_s.append(now_s)
    pauses = [later - sooner for sooner, later in pairwise(asked_s)]
    assert pauses == [10, 20, 40, 80, 160, 320, MAX_PAUSE_S, MAX_PAUSE_S, MAX_PAUSE_S]


def test_after_a_while_without_a_loss_it_is_forgotten(pen):
    repairs, raw = MissedGossip(), pen.channel(scid(700), "a", "b")
    repairs.miss(1, raw, 0)
    assert repairs.due(5) == [(1, 700)]
    assert repairs.due(15) == []
    assert len(repairs) == 0
