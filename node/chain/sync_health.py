"""Judges whether our view of the chain is current, and by how many blocks our height may be wrong."""

from msgspec import Struct

BLOCK_INTERVAL_S = 600.0
# Blocks come at random, one in ten minutes: a gap of two hours has the probability e^-12, once in three years.
MAX_BLOCK_GAP_S = 7_200.0
# blocks: bitcoind checks a new block in seconds, and is rarely more than two behind its headers
MAX_BEHIND = 6
MAX_TIP_AGE_S = 86_400.0  # bitcoind's own -maxtipage: with an older last block it says that it is downloading
FAST_BLOCKS_FACTOR = 2  # unseen blocks may have come this many times faster than average

UNREACHABLE, SYNCING, STALLED = "away", "syncing", "stalled"
CAUSES = (UNREACHABLE, SYNCING, STALLED)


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
