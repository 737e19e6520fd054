"""A bounded table of numeric rows by key, which a search reads as arrays over all edges or nodes."""

from collections import OrderedDict
from collections.abc import Callable, Sequence

import numpy as np

from node.pathfinding.topology import Floats, Ints, RoutingGraph

Locate = Callable[[RoutingGraph, Sequence[bytes]], Ints]
Changed = Callable[[bytes, Sequence[float] | None], None]  # None: the key was evicted

UNKNOWN = 0  # the row for all unknown keys


class ScoreTable:
    """Holds at most `limit` rows, and evicts the least recently written.

    Keys are bytes: short_channel_ids come from invoices too, and the hashes of ints are not seeded.
    """

    def __init__(self, unknown: Sequence[float], limit: int, locate: Locate) -> None:
        """`locate`: the positions of keys in a topology, -1 for those that it lacks."""
        self.values: Floats = np.tile(np.array(unknown, np.float64), (64, 1))
        self.changed: Changed | None = None
        self._limit, self._locate = limit, locate
        self._rows: OrderedDict[bytes, int] = OrderedDict()
        self._placed: Ints = np.zeros(0, np.int64)
        self._placed_in: Ints | None = None  # identifies the topology build that `_placed` is for
        self._unplaced: list[bytes] = []  # keys added or evicted since

    def __len__(self) -> int:
        return len(self._rows)

    def row(self, key: bytes) -> int:
        return self._rows.get(key, UNKNOWN)

    def get(self, key: bytes) -> list[float]:
        found: list[float] = self.values[self.row(key)].tolist()
        return found

    def put(self, key: bytes, values: Sequence[float]) -> None:
        row = self._rows.pop(key, UNKNOWN) or self._new_row(key)
        self._rows[key] = row
        self.values[row] = values
        if self.changed is not None:
            self.changed(key, values)

    def restore(self, key: bytes, values: Sequence[float]) -> None:
        self.put(key, values)

    def clear(self) -> None:
        self._rows.clear()
        self._placed_in, self._unplaced = None, []

    def rows_in(self, topology: RoutingGraph, size: int) -> Ints:
        """The row for each of the topology's `size` positions."""
        if self._placed_in is not topology.source:
            self._placed, self._placed_in = np.zeros(size, np.int64), topology.source
            self._place(topology, list(self._rows), list(self._rows.values()))
        elif self._unplaced:
            self._place(topology, self._unplaced, [self.row(key) for key in self._unplaced])
        self._unplaced = []
        return self._placed

    def _place(self, topology: RoutingGraph, keys: Sequence[bytes], rows: Sequence[int]) -> None:
        positions = self._locate(topology, keys)
        self._placed[positions[positions >= 0]] = np.array(rows, np.int64)[positions >= 0]

    def _new_row(self, key: bytes) -> int:
        if len(self._unplaced) > self._limit:
            self._placed_in, self._unplaced = None, []
        self._unplaced.append(key)
        if len(self._rows) >= self._limit:
            oldest, row = self._rows.popitem(last=False)
            self._unplaced.append(oldest)
            if self.changed is not None:
                self.changed(oldest, None)
            return row
        row = len(self._rows) + 1
        if row == len(self.values):
            self.values = np.concatenate([self.values, self.values])
        return row
