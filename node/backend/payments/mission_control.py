"""Stores what pathfinding has learned about channels and nodes (LND's mission control)."""

from collections.abc import Sequence
from functools import partial

import msgspec

from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import LEARNED
from node.pathfinding.liquidity import LiquidityScorer
from node.pathfinding.pair_history import PairHistory
from node.pathfinding.score_table import ScoreTable

BALANCE, NODE, PAIR = range(3)  # the kinds of rows

Stored = tuple[int, list[int | float]]  # a change counter, which restores the order by age, and the values


class MissionControlStore:
    """Mirrors the in-memory scores in a table, which therefore has the same limits."""

    def __init__(self, journal: Journal, liquidity: LiquidityScorer, history: PairHistory) -> None:
        self._journal = journal
        self._kinds: dict[int, ScoreTable | PairHistory] = {
            BALANCE: liquidity.balances,
            NODE: liquidity.nodes,
            PAIR: history,
        }
        self._changes: dict[tuple[int, bytes], tuple[int, Sequence[float]] | None] = {}
        self._number = 0
        journal.before_commit(self._write)

    def load(self, store: Store) -> None:
        decode = msgspec.msgpack.Decoder(Stored).decode
        rows = sorted((*decode(row.data), row.kind, row.key) for row in LEARNED.all.read(store))
        for number, values, kind, key in rows:
            self._number = number
            self._kinds[kind].restore(key, values)
        for kind, records in self._kinds.items():
            records.changed = partial(self._on_change, kind)

    def forget(self) -> None:
        for records in self._kinds.values():
            records.clear()
        self._changes.clear()
        self._journal.write(LEARNED.delete_all)

    def _on_change(self, kind: int, key: bytes, values: Sequence[float] | None) -> None:
        self._number += 1
        self._changes[kind, key] = None if values is None else (self._number, values)
        self._journal.wake()

    def _write(self) -> None:
        for (kind, key), row in self._changes.items():
            if row is None:
                self._journal.write(LEARNED.delete, kind, key)
            else:
                self._journal.write(LEARNED.put, kind, key, msgspec.msgpack.encode(row))
        self._changes.clear()
