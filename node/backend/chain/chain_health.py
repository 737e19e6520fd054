"""Judges whether our view of the chain is current, and refuses new channels and HTLCs if it is not.

New channels could not be funded or watched, so they are refused as soon as bitcoind is unreachable, syncing
or stalled. A stale height also makes an HTLC's expiry look farther away than it is. New HTLCs are accepted
while the height can hardly be wrong by more than the CLTV delta allows for, and refused after that; pending
ones are still settled or failed. We also count as behind while we read blocks that bitcoind already has.
(LND refuses channels both ways while it is not synced, and exits when its bitcoind is unreachable. Core
Lightning accepts no commitment until it is synced.)
"""

from collections.abc import Callable

from msgspec import Struct
from msgspec.structs import replace

from node.errors import Refused
from node.runtime import logs
from node.runtime.runtime import Runtime

BLOCK_INTERVAL_S = 600.0
# Blocks come at random, one in ten minutes: a gap of two hours has the probability e^-12, once in three years.
MAX_BLOCK_GAP_S = 7_200.0
# blocks: bitcoind checks a new block in seconds, and is rarely more than two behind its headers
MAX_BEHIND = 6
MAX_TIP_AGE_S = 86_400.0  # bitcoind's own -maxtipage: with an older last block it says that it is downloading
FAST_BLOCKS_FACTOR = 2  # unseen blocks may have come this many times faster than average
REMEDY = "look at bitcoind's log, its peers and its disk; all goes on by itself once it follows the chain"

UNREACHABLE, SYNCING, STALLED = "away", "syncing", "stalled"
CAUSES = (UNREACHABLE, SYNCING, STALLED)

log = logs.get("outlook")


class ChainLag(Struct, frozen=True):
    """How far bitcoind and we are behind the chain, as far as bitcoind has said."""

    behind: int = 0  # blocks whose headers bitcoind has, and that it has not validated
    unread: int = 0  # blocks between our height and its last header
    downloading: bool = False  # initial block download


class ChainSyncState(Struct, frozen=True):
    """The facts from which the chain's health is judged."""

    block_s: float  # monotonic, as all times here: when a block last came
    answer_s: float  # when bitcoind last answered
    failure: str | None = None  # why bitcoind is unreachable, if it is
    behind: int = 0  # these three as in ChainLag
    unread: int = 0
    downloading: bool = False
    lost: int = 0  # blocks that we saw before our start, and that bitcoind lacks


class ChainProblem(Struct, frozen=True):
    cause: str
    text: str
    missed_blocks: int = 0  # how far the real tip may be above ours; 0: negligible

    @property
    def is_height_stale(self) -> bool:
        """Whether our height may be so wrong that no new HTLC is to depend on it."""
        return self.missed_blocks > 0


def diagnose(sync_state: ChainSyncState, now_s: float, max_gap_s: float | None) -> ChainProblem | None:
    """The problem with our view, if any. `max_gap_s` is None where blocks are mined on demand."""
    gap_s = now_s - sync_state.block_s
    overdue = _max_missed_blocks(gap_s) if max_gap_s is not None and gap_s > max_gap_s else 0
    syncing = _syncing(sync_state, max_gap_s)
    # not `behind`: a bitcoind that reindexes is far behind, and our height is right all the same
    missed = max(overdue, sync_state.unread, sync_state.lost, 1) if syncing else overdue
    if sync_state.failure is not None:
        silent_s = min(gap_s, now_s - sync_state.answer_s)
        if max_gap_s is None and silent_s > MAX_BLOCK_GAP_S:
            missed = max(missed, _max_missed_blocks(silent_s))
        return ChainProblem(UNREACHABLE, f"the chain can't be followed: {sync_state.failure}", missed)
    if syncing:
        return ChainProblem(SYNCING, syncing, missed)
    if overdue:
        return ChainProblem(STALLED, f"no block came for {gap_s / 60:.0f} minutes", overdue)
    return None


def download_matters(max_gap_s: float | None) -> bool:
    """Whether bitcoind's initial block download flag means anything on this chain.

    Where a day without a block is normal, bitcoind sets the flag although it is synced.
    """
    return max_gap_s is not None and max_gap_s < MAX_TIP_AGE_S


def _syncing(sync_state: ChainSyncState, max_gap_s: float | None) -> str:
    if sync_state.behind > MAX_BEHIND:
        return f"bitcoind is catching up: {sync_state.behind} blocks are missing"
    if sync_state.downloading and download_matters(max_gap_s):
        return "bitcoind is in its initial block download"
    if sync_state.unread > MAX_BEHIND:
        return f"the node is catching up: {sync_state.unread} blocks are not read yet"
    if sync_state.lost > MAX_BEHIND:
        return f"bitcoind has fallen behind: it lacks {sync_state.lost} blocks that the node has seen"
    return ""


def _max_missed_blocks(unseen_s: float) -> int:
    return 1 + int(FAST_BLOCKS_FACTOR * unseen_s / BLOCK_INTERVAL_S)


class ChainHealth:
    """The current health of our chain view, computed on demand. Changes are logged."""

    def __init__(
        self,
        runtime: Runtime,
        failure: Callable[[], str | None],
        max_gap_s: float | None,
        lag: Callable[[], ChainLag] = ChainLag,
    ) -> None:
        """`failure` returns why bitcoind is unreachable, or None."""
        self.sees_mempool = True  # bitcoind publishes each transaction over ZMQ
        self.is_blocks_only = False
        self.zero_fee_problem = (
            ""  # why bitcoind cannot broadcast zero-fee commitments, if the node needs that
        )
        self.lost_blocks = 0  # as in ChainSyncState
        self._runtime = runtime
        self._failure = failure
        self._lag = lag
        self._max_gap_s = max_gap_s
        now_s = runtime.monotonic()
        self._sight = ChainSyncState(block_s=now_s, answer_s=now_s)
        self._said: str | None = None

    def start(self, tip_age_s: float, *, sees_mempool: bool = True, is_blocks_only: bool = False) -> None:
        """Record bitcoind's first answer."""
        self.sees_mempool, self.is_blocks_only = sees_mempool, is_blocks_only
        now_s = self._runtime.monotonic()
        self._sight = ChainSyncState(block_s=now_s - max(0.0, tip_age_s), answer_s=now_s)

    def note_block(self) -> None:
        now_s = self._runtime.monotonic()
        self._sight = replace(self._sight, block_s=now_s, answer_s=now_s)

    def answered(self) -> None:
        self._sight = replace(self._sight, answer_s=self._runtime.monotonic())

    @property
    def block_age_s(self) -> float:
        """Seconds since the last block arrived."""
        return self._runtime.monotonic() - self._sight.block_s

    @property
    def problem(self) -> ChainProblem | None:
        return diagnose(self._now(), self._runtime.monotonic(), self._max_gap_s)

    def _now(self) -> ChainSyncState:
        sync_state, lag = self._sight, self._lag()
        return ChainSyncState(
            sync_state.block_s,
            sync_state.answer_s,
            self._failure(),
            lag.behind,
            lag.unread,
            lag.downloading,
            self.lost_blocks,
        )

    @property
    def missed_blocks(self) -> int:
        """How far the real tip is, or may be, above ours, even if that is too little to be a problem."""
        problem = self.problem
        return max(self._lag().unread, self.lost_blocks, 0 if problem is None else problem.missed_blocks)

    @property
    def stale_height_problem(self) -> ChainProblem | None:
        """The problem that makes our height too unreliable for new HTLCs, if any."""
        problem = self.problem
        return problem if problem is not None and problem.is_height_stale else None

    def check_channels(self) -> None:
        """Raise Refused if no channel may be opened now. Unread blocks do not count: we read them at once."""
        problem = diagnose(replace(self._now(), unread=0), self._runtime.monotonic(), self._max_gap_s)
        if problem is not None:
            raise Refused(f"no new channels now: {problem.text}")

    def check_htlcs(self) -> None:
        """Raise Refused if no new HTLC may be offered now."""
        if (problem := self.stale_height_problem) is not None:
            raise Refused(f"no new payments now: {problem.text}")

    def on_tick(self) -> None:
        """Log a change of health."""
        problem = self.problem
        cause = None if problem is None else problem.cause
        if cause == self._said:
            return
        self._said = cause
        if problem is None:
            log.info("chain_well")
        else:
            log.error("chain_trouble", cause=cause, text=problem.text, remedy=REMEDY)
