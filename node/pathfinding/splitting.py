"""MPP splitting: a local search for the division among paths with the lowest expected cost per msat.

Each part costs an attempt. One that arrives also costs its fee, and permanently uses one of the payment's few
part slots. Paths that share a channel share its balance. As in a min-cost flow, a split is also charged for
the probability that not all of it arrives.
"""

from collections.abc import Sequence
from math import log
from typing import NamedTuple

import numpy as np

from node.pathfinding.search import STEP_US
from node.pathfinding.topology import Bools, Floats, Ints
from node.pathfinding.work import Work

UNITS = 128  # the amount is split in this many units
SHIFTS = (2, 8, 24, UNITS)  # units that one move shifts between paths, if available
MAX_MOVES = 16
MIN_GAIN = 0.002  # of a move, as a share of the expected cost
BATCH = 40_000  # splits times channels that are rated in about a millisecond

PLACE_ATTEMPTS = 12.0  # the cost of all remaining part slots together, in attempts
COMPLETION_ATTEMPTS = 1.0  # for each factor of e by which it is less likely that all parts arrive
IMPOSSIBLE = -50.0  # as the logarithm of a chance
BREACH = 100.0  # penalty for each violated limit; finite, so that the search can recover


class PathCosts(NamedTuple):
    """Each path's success probability and fee, with a column for each number of units from 0 to UNITS."""

    channels: Sequence[Sequence[int]]  # of each path, as rows of `log_chances`
    log_chances: Floats  # that a channel can carry this total
    fees_msat: Floats  # of a path
    is_allowed: Bools  # whether a path can carry this amount as one part


class MppSplitter:
    def __init__(self, paths: PathCosts, max_parts: int, max_fee_msat: int, attempt_msat: float) -> None:
        self._paths = paths
        self._max_parts, self._max_fee_msat, self._attempt_msat = max_parts, max_fee_msat, attempt_msat
        self._uses = np.zeros((len(paths.channels), len(paths.log_chances)), np.int64)
        for path, channels in enumerate(paths.channels):
            self._uses[path, list(channels)] = 1
        self._steps = np.concatenate([np.array(channels) for channels in paths.channels])
        self._starts = np.cumsum([0, *map(len, paths.channels[:-1])])

    def improve(self, units: Ints) -> Work[tuple[float, Ints]]:
        """Local search from this split. Returns the expected cost in attempts (inf if over a limit) and the
        best split.
        """
        loads = units @ self._uses
        rating = float(self._rate(units[None], loads[None])[0])
        for _ in range(MAX_MOVES):
            grid = np.meshgrid(np.flatnonzero(units), np.arange(len(units)), SHIFTS, copy=False)
            givers, takers, shifts = (axis.ravel() for axis in grid)
            shifts, best = np.minimum(shifts, units[givers]), None
            size = max(1, BATCH // len(self._steps))
            for start in range(0, len(shifts), size):
                giver, taker, shift = (each[start : start + size] for each in (givers, takers, shifts))
                moved, rows = np.tile(units, (len(shift), 1)), np.arange(len(shift))
                moved[rows, giver] -= shift
                moved[rows, taker] += shift
                loaded = loads + shift[:, None] * (self._uses[taker] - self._uses[giver])
                ratings = self._rate(moved, loaded)
                at = int(ratings.argmin())
                if ratings[at] < rating - MIN_GAIN:
                    rating, best = float(ratings[at]), (moved[at], loaded[at])
                yield 4 * STEP_US + len(shift) * len(self._steps) // 40
            if best is None:
                break
            units, loads = best
        return (float(np.exp(rating)) if rating < BREACH else np.inf), units

    def _rate(self, units: Ints, loads: Ints) -> Floats:
        """For each division the logarithm of its expected cost."""
        paths, each_path = self._paths, np.arange(units.shape[1])
        logs = paths.log_chances[np.arange(loads.shape[1]), loads]
        is_used = units > 0
        chances = np.exp(np.add.reduceat(logs[:, self._steps], self._starts, axis=1)) * is_used
        fees_msat, parts = paths.fees_msat[each_path, units], is_used.sum(axis=1)
        attempts = parts + (chances * (place_attempts(self._max_parts) + fees_msat / self._attempt_msat)).sum(
            axis=1
        )
        delivered = np.maximum((chances * units).sum(axis=1) / UNITS, 1e-12)
        breaches = (logs <= IMPOSSIBLE).sum(axis=1) + (~paths.is_allowed[each_path, units]).sum(axis=1)
        excess = np.maximum(fees_msat.sum(axis=1) / max(self._max_fee_msat, 0.5) - 1, 0.0)
        breaches = breaches + np.maximum(parts - self._max_parts, 0) + (excess > 0) + np.minimum(excess, 1.0)
        found: Floats = (
            np.log(attempts / delivered - COMPLETION_ATTEMPTS * logs.sum(axis=1)) + BREACH * breaches
        )
        return found


def place_attempts(max_parts: int) -> float:
    return PLACE_ATTEMPTS / max_parts


def whole_attempts(chance: float, fee_attempts: float, max_parts: int) -> float:
    """The expected cost of sending the amount in one part, on the scale of `MppSplitter.improve`."""
    chance = max(chance, 1e-12)
    return 1 / chance + place_attempts(max_parts) + fee_attempts - COMPLETION_ATTEMPTS * log(chance)


def least_attempts(parts: int, max_parts: int) -> float:
    """The lower bound on the cost of this many parts: no failures and no fees."""
    return parts * (1 + place_attempts(max_parts))
