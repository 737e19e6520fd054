"""A backend whose lease another one has taken gets no byte out: somebody who knows the truth reads along."""

from collections.abc import Callable

from lnsim.conformance.listener import Neighbour, Tap
from lnsim.stages.world.database import LeasedStore
from node.link import frames
from node.link.messages import Rejected


class FencedTap(Tap):
    """One link of a backend that has a standby."""

    def __init__(self, neighbour: Neighbour, store: LeasedStore, complain: Callable[[str], None]) -> None:
        super().__init__(neighbour)
        self._store = store
        self._complain = complain

    def heard(self, data: bytes) -> None:
        """What reaches it after its term has not reached the node."""
        if not self._store.is_deposed:
            super().heard(data)

    def said(self, data: bytes) -> None:
        if not self._store.is_deposed:
            super().said(data)
        elif not all(_turns_away(kind, body) for kind, body in self._out.receive(data)):
            self._complain(
                f"the backend of term {self._store.epoch} speaks to {self._frontend_id or 'a frontend'}, and another one leads"
            )


def _turns_away(kind: int, body: bytes) -> bool:
    return kind == frames.CONTROL and isinstance(frames.decode_to_frontend(body), Rejected)
