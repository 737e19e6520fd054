"""The lease's deadline on the backend's own clock."""

from node.backend.store.lease_deadline import LeaseTimer


def test_a_leader_with_a_slow_clock_stops_before_the_database_lets_another_lead():
    def own_clock_s():
        return 0.95 * database_s

    database_s, period_s = 0.0, 10.0
    timer = LeaseTimer(period_s, own_clock_s)
    timer.extend(asked_s=own_clock_s())
    database_s = 0.7 * period_s
    assert timer.holds(), "two renewals may fail"
    database_s = period_s
    assert not timer.holds()
