"""Tracks our view of the chain, and refuses new channels and HTLCs if `node.chain.sync_health` finds it stale.

New channels could not be funded or watched, so they are refused as soon as bitcoind is unreachable, syncing
or stalled. A stale height also makes an HTLC's expiry look farther away than it is. New HTLCs are accepted
while the height can hardly be wrong by more than the CLTV delta allows for, and refused after that; pending
ones are still settled or failed. We also count as behind while we read blocks that bitcoind already has.
(LND refuses channels both ways while it is not synced, and exits when its bitcoind is unreachable. Core
Lightning accepts no commitment until it is synced.)
"""

from collections.abc import Callable

from msgspec.structs import replace

from node.chain.sync_health import ChainLag, ChainProblem, ChainSyncState, diagnose
from node.errors import Refused
from node.runtime import logs
from node.runtime.runtime import Runtime

REMEDY = "look at bitcoind's log, its peers and its disk; all goes on by itself once it follows the chain"
OUTAGE_S = 120.0  # without an answer from bitcoind; by then sessions have timed out too
RECONNECT_S = 300.0  # after an outage: the longest pause between two dials, and a dial through Tor

log = logs.get("outlook")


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
        self._outage_s = float("-inf")  # when bitcoind was last seen cut off or behind

    def start(self, tip_age_s: float, *, sees_mempool: bool = True, is_blocks_only: bool = False) -> None:
        """Record bitcoind's first answer."""
        self.sees_mempool, self.is_blocks_only = sees_mempool, is_blocks_only
        now_s = self._runtime.monotonic()
        self._sight = ChainSyncState(block_s=now_s - max(0.0, tip_age_s), answer_s=now_s)

    def note_block(self) -> None:
        self.answered()
        self._sight = replace(self._sight, block_s=self._sight.answer_s)

    def answered(self) -> None:
        now_s = self._runtime.monotonic()
        if now_s - self._sight.answer_s > OUTAGE_S:  # a call hung, or the process was paused
            self._outage_s = now_s
        self._sight = replace(self._sight, answer_s=now_s)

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

    @property
    def follows_outage(self) -> bool:
        """Whether the host may have been offline so recently that peers have had no time to reconnect."""
        return self._runtime.monotonic() < self._outage_s + RECONNECT_S

    def on_tick(self) -> None:
        """Log a change of health."""
        problem, now_s = self.problem, self._runtime.monotonic()
        if (
            problem is not None
            and diagnose(replace(self._now(), unread=0), now_s, self._max_gap_s) is not None
        ):
            self._outage_s = now_s
        cause = None if problem is None else problem.cause
        if cause == self._said:
            return
        self._said = cause
        if problem is None:
            log.info("chain_well")
        else:
            log.error("chain_trouble", cause=cause, text=problem.text, remedy=REMEDY)
