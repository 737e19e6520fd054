"""A database that is away: what the backend says again was taken already, once."""

import pytest

from lnsim.stages.outage import DatabaseOutage
from node.backend.store.store import StoreUnavailable


def test_the_first_transaction_is_taken_and_not_answered_and_the_others_do_not_arrive() -> None:
    outage, taken = DatabaseOutage(), list[int]()

    def commit(number: int, *, is_unreachable: bool) -> None:
        with outage.around(is_unreachable=is_unreachable):
            taken.append(number)

    commit(1, is_unreachable=False)
    for _ in range(3):
        with pytest.raises(StoreUnavailable):
            commit(2, is_unreachable=True)
    commit(2, is_unreachable=False)
    assert taken == [1, 2, 2]
    with pytest.raises(StoreUnavailable):
        commit(3, is_unreachable=True)
    assert taken == [1, 2, 2, 3]
