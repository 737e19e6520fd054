"""When a finished gossip sync says that the graph is complete."""

from node.gossip.synced_sessions import MAX_GROWTH, SyncedSessions


def synced_with(named):
    sessions = SyncedSessions()
    sessions.begin(7, sync_round=3)
    sessions.finish(7, is_complete=True, named=named)
    return sessions


def test_a_sync_counts_once_its_answers_are_verified_and_while_nothing_is_lost():
    sessions = synced_with(named=10)
    sessions.note_verified(is_pending=lambda _: True)
    assert sessions.latest_round(lambda _: False, channels=10) == 0
    sessions.note_verified(is_pending=lambda _: False)
    assert sessions.latest_round(lambda _: False, channels=10) == 3
    assert sessions.latest_round(lambda _: True, channels=10) == 0
    sessions.leave(7)
    assert sessions.latest_round(lambda _: False, channels=10) == 0


def test_a_first_peer_without_a_graph_stops_counting_when_the_graph_arrives():
    sessions = synced_with(named=0)
    sessions.note_verified(is_pending=lambda _: False)
    assert sessions.latest_round(lambda _: False, channels=MAX_GROWTH) == 3
    assert sessions.latest_round(lambda _: False, channels=MAX_GROWTH + 1) == 0
