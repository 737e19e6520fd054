"""The last success and failure of our payments between each pair of nodes: LND's mission control.

Pathfinding weighs channels by `LiquidityScorer`. This holds the same results by node pair, as LND's tools
read and import them, and includes the failures that say nothing about a balance.
"""

from collections.abc import Sequence

from msgspec import Struct
from msgspec.structs import astuple, replace

from node.pathfinding.score_table import Changed

MAX_PAIRS = 20_000  # beyond that, the least recently used pair is evicted
RECENT_S = 300.0  # how long a failure excludes a pair from the routes that tools query
NODE_ID_SIZE = 33

Pair = tuple[bytes, bytes]  # from, to


class PairResult(Struct, frozen=True, kw_only=True):
    """A time of 0 means never. A failure of 0 msat holds for any amount."""

    success_msat: int = 0
    success_s: float = 0.0
    failure_msat: int = 0
    failure_s: float = 0.0

    def has_just_failed(self, amount_msat: int, now_s: float) -> bool:
        return bool(self.failure_s) and now_s - self.failure_s < RECENT_S and amount_msat >= self.failure_msat


class PairHistory:
    """The results by pair of nodes."""

    def __init__(self) -> None:
        self.results: dict[Pair, PairResult] = {}
        self.changed: Changed | None = None

    def get(self, pair: Pair) -> PairResult:
        return self.results.get(pair, PairResult())

    def succeeded(self, pair: Pair, amount_msat: int, at_s: float) -> None:
        known = self.get(pair)
        failure_msat = max(known.failure_msat, amount_msat + 1) if known.failure_s else 0
        success_msat = max(known.success_msat, amount_msat)
        self.put(pair, replace(known, success_msat=success_msat, success_s=at_s, failure_msat=failure_msat))

    def failed(self, pair: Pair, amount_msat: int, at_s: float) -> None:
        known = self.get(pair)
        success_msat = min(known.success_msat, max(0, amount_msat - 1))
        self.put(pair, replace(known, failure_msat=amount_msat, failure_s=at_s, success_msat=success_msat))

    def merge(self, pair: Pair, other: PairResult) -> None:
        """Import the results that are newer than ours."""
        known = self.get(pair)
        if other.failure_s > known.failure_s:
            self.failed(pair, other.failure_msat, other.failure_s)
        if other.success_s > known.success_s:
            self.succeeded(pair, other.success_msat, other.success_s)

    def put(self, pair: Pair, result: PairResult) -> None:
        self.results.pop(pair, None)
        self.results[pair] = result
        self._tell(pair, astuple(result))
        if len(self.results) > MAX_PAIRS:
            oldest = next(iter(self.results))
            del self.results[oldest]
            self._tell(oldest, None)

    def restore(self, key: bytes, values: Sequence[float]) -> None:
        """Load a pair from the key and values that were passed to `changed`."""
        success_msat, success_s, failure_msat, failure_s = values
        self.results[key[:NODE_ID_SIZE], key[NODE_ID_SIZE:]] = PairResult(
            success_msat=int(success_msat),
            success_s=success_s,
            failure_msat=int(failure_msat),
            failure_s=failure_s,
        )

    def clear(self) -> None:
        self.results.clear()

    def _tell(self, pair: Pair, values: Sequence[float] | None) -> None:
        if self.changed is not None:
            self.changed(b"".join(pair), values)

    def just_failed(self, amount_msat: int, now_s: float) -> list[Pair]:
        return [pair for pair, result in self.results.items() if result.has_just_failed(amount_msat, now_s)]
