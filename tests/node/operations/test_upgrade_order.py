"""`lnnode upgrade` restarts a backend only when it is its turn."""

import pytest

from node.access.command_client import CommandClient
from node.errors import Refused
from node.operations.upgrade import await_turn
from node.runtime.release import release

OLD = "0.4.0"


def cluster_with(role: str, frontend: str, standby_states: list[tuple[str, str]]) -> CommandClient:
    """The standby goes through these states and versions, one at each look."""

    def answer(name: str):
        if name == "backends":
            state, version = standby_states.pop(0) if len(standby_states) > 1 else standby_states[0]
            return [{"name": "be2", "state": state, "version": version}]
        return {
            "role": {"role": role, "version": OLD, "leader": "be1"},
            "cluster": {"backend": {"version": OLD}, "frontends": [{"id": "fe1", "version": frontend}]},
            "members": {"members": []},
        }[name]

    return CommandClient(answer)


@pytest.mark.parametrize(
    ("role", "frontend", "standby", "says"),
    [
        ("standby", OLD, ("standby", OLD), r"others come first: fe1 \(0.4.0\);"),
        ("leader", release(), ("standby", OLD), r"others come first: be2 \(0.4.0\);"),
        ("leader", release(), ("down", release()), "the standby be2 could not take over"),
    ],
)
def test_a_backend_that_is_not_next_is_not_restarted(role, frontend, standby, says):
    with pytest.raises(Refused, match=says):
        await_turn(cluster_with(role, frontend, [standby]), 0)


def test_the_standby_goes_before_the_leader_which_waits_for_it():
    assert not await_turn(cluster_with("standby", release(), [("standby", OLD)]), 0)
    returning = [("down", OLD)] * 3 + [("standby", release())]
    assert await_turn(cluster_with("leader", release(), returning), 30)
