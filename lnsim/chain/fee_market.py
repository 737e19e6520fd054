"""A simulated fee market: the minimum feerates of blocks and mempool, and the estimates, block by block.

Other people's transactions are not simulated. A feerate stands for them: a block takes the packages that pay it.
"""

import math
import random
from collections.abc import Iterator, Sequence
from itertools import pairwise

from msgspec import Struct

from lnsim.chain.mempool import RegtestMempool

MAX_BLOCKS = 2_016  # of a trace
MIN_SAT_PER_KVB = 1_000
SHORT_TARGET, LONG_TARGET = 2, 144  # blocks
TARGETS = (SHORT_TARGET, 6, 12, 24, 48, LONG_TARGET)

Trace = Sequence[tuple[int, int]]  # blocks from the start, and sat/kw


class MarketFeerates(Struct, frozen=True):
    """The feerates in force until the next block, in sat/kvB."""

    block_min: int
    mempool_min: int
    estimates: dict[int, int]  # by confirmation target


class EstimatorModel(Struct, frozen=True):
    """The lag and error of fee estimates, relative to the feerates that get confirmed."""

    lag_blocks: int = 0
    error: float = 0.0  # each block's are up to 1 + error times too high, or as many times too low
    long_share: float = 1.0  # the estimate for 144 blocks, over the one for the next block


def schedule(
    trace: Trace, mempool_share: float, estimator: EstimatorModel, chance: random.Random
) -> list[MarketFeerates]:
    """One entry for each block of the trace. Before it began, blocks took 1 sat/vB."""
    taken = [4 * feerate_per_kw for feerate_per_kw in feerates_per_kw(trace)]
    known = [MIN_SAT_PER_KVB] * estimator.lag_blocks + taken
    found = []
    for now, then in zip(taken, known, strict=False):
        guess = then * (1 + estimator.error) ** chance.uniform(-1.0, 1.0)
        estimates = {
            target: max(MIN_SAT_PER_KVB, round(guess * estimator.long_share ** _patience(target)))
            for target in TARGETS
        }
        found.append(MarketFeerates(now, round(now * mempool_share), estimates))
    return found


def feerates_per_kw(trace: Trace) -> Iterator[int]:
    """The feerate of each block, interpolated geometrically between the points of the trace."""
    for (first, start), (last, end) in pairwise(trace):
        for block in range(last - first):
            yield round(start * (end / start) ** (block / (last - first)))
    yield trace[-1][1]


def _patience(target: int) -> float:
    """0 for the next block, and 1 for the longest target."""
    return math.log(target / SHORT_TARGET, LONG_TARGET / SHORT_TARGET)


def next_eviction(mempool: RegtestMempool) -> bytes | None:
    """The next transaction that a full mempool evicts. As in Core, a CPFP child keeps its parent in."""

    def score(txid: bytes) -> float:
        entry = mempool.entries[txid]
        fee_sat, vsize = mempool.fees_and_vsize(mempool.with_descendants([txid]))
        return 1_000 * max(entry.fee_sat / entry.vsize, fee_sat / vsize)

    cheap = (e.tx.txid for e in mempool if 1_000 * (e.fee_sat / e.vsize) < mempool.min_sat_per_kvb)
    txid = min(cheap, key=score, default=None)
    return txid if txid is not None and score(txid) < mempool.min_sat_per_kvb else None
