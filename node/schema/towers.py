"""API schema: the watchtowers that this node backs its revoked states up to."""

from typing import TypedDict

from node.schema.call import Permission, call


class TowerSessionInfo(TypedDict):
    """A session with a tower. One that is not `open` takes no more states."""

    session_id: str
    open: bool
    states: int
    max_states: int
    feerate_per_kw: int


class TowerInfo(TypedDict):
    """A tower. `state` is connecting, ok, lagging, failing or inactive.

    `backlog` counts the revoked states that wait for it, and `missed` those that it never got or has lost. `member`
    is its name if it has joined the cluster.
    """

    key: str
    addresses: list[str]
    member: str | None
    state: str
    failure: str
    backed_up: int
    backlog: int
    missed: int
    session_count: int
    sessions_created: int
    sessions_retired: int
    sessions: list[TowerSessionInfo] | None


class TowersInfo(TypedDict):
    """`too_small` counts the states since the start in which the peer's balance did not cover a penalty's fee."""

    towers: list[TowerInfo]
    feerate_per_kw: int
    max_backlog: int
    states_per_session: int
    too_small: int


class TowerCalls:
    """Watchtowers."""

    @call(Permission.READ)
    def towers(self, *, sessions: bool = False) -> TowersInfo:
        """List the watchtowers, with the backlog of each and, on request, its sessions."""

    @call(Permission.ADMIN)
    def addtower(self, tower: str) -> TowerInfo:
        """Back up every state that is revoked from now on to the tower `KEY@HOST[:PORT]`. The port defaults to 9911.

        It also gets the states that are still queued for another tower, or were for the last one that was removed.
        For a known tower it adds the address, activates it again, and clears the alarm for states that it missed.
        It does not wait for the tower to answer.
        """

    @call(Permission.ADMIN)
    def removetower(self, tower: str) -> TowersInfo:
        """Forget the tower `KEY`, or only one of its addresses with `KEY@HOST[:PORT]`. It keeps the states it has."""

    @call(Permission.ADMIN)
    def deactivatetower(self, tower: str) -> TowerInfo:
        """Send the tower `KEY` no more states, until it is added again. If no other tower is active, its backlog waits for one."""

    @call(Permission.ADMIN)
    def endtowersession(self, session_id: str) -> TowersInfo:
        """Send no more states to this session. The tower gets a new one."""
