from node.runtime.onion_budget import PEER_BURST_S, TOTAL_BURST_S, OnionMessageBudget

SIZE = 1_403


def passed(budget, peer, count, now_s, *, size=SIZE, is_stranger=False):
    return sum(not budget.refusal(peer, size, now_s, is_stranger=is_stranger) for _ in range(count))


def test_a_peer_has_a_burst_and_then_a_rate():
    budget = OnionMessageBudget(1_000, 10, 0.0)
    assert passed(budget, b"a", 500, 0.0) == 10 * PEER_BURST_S
    assert passed(budget, b"a", 500, 1.0) == 10
    assert passed(budget, b"b", 5, 1.0) == 5


def test_a_large_message_passes_and_counts_as_several():
    budget = OnionMessageBudget(1_000, 1, 0.0)
    assert passed(budget, b"a", 5, 0.0, size=32_871) == 2
    assert passed(budget, b"a", 5, 1.0, size=65_535) == 1
    assert passed(budget, b"a", 5, 4.0) == 0
    assert passed(budget, b"a", 5, 5.0) == 1


def test_a_flood_of_many_keeps_to_the_total_and_leaves_room_for_a_quiet_peer():
    budget, total, quiet = OnionMessageBudget(100, 25, 0.0), 0, 0
    for tick in range(200):
        total += sum(passed(budget, bytes([n]), 10, tick / 10, is_stranger=n % 2 == 0) for n in range(30))
        if tick >= 20 and tick % 5 == 0:
            quiet += passed(budget, b"quiet", 1, tick / 10, is_stranger=True)
    assert 100 * 18 <= total + quiet <= 100 * (20 + TOTAL_BURST_S)
    assert quiet == 36


def test_ever_new_strangers_leave_room_for_a_peer_with_channels():
    budget = OnionMessageBudget(100, 25, 0.0)
    assert sum(passed(budget, n.to_bytes(2), 1, 0.0, is_stranger=True) for n in range(1_000)) < 200
    assert passed(budget, b"customer", 10, 0.0) == 10
