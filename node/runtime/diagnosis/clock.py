"""Unix time that does not follow a jump of the system clock until there is reason to believe it (decision 73).

Invoices, tokens, gossip and pruning all read this time, so a clock that is wrong for a while leaves no trace.
"""

from collections.abc import Callable, Iterator

from node.runtime.diagnosis.alarm import Alarm, Subject

MAX_STEP_S = 60.0  # smaller corrections are followed at once
BLOCK_TIME_ERROR_S = 3 * 3_600.0  # consensus allows two hours ahead, and about one behind
SMALL_JUMP_HOLD_S = 600.0  # no block can judge a jump within that error
JUMP_HOLD_S = 3 * 3_600.0  # longer than any gap between blocks
SET_THE_CLOCK = "check `timedatectl`, and run an NTP client"


class ClockJumped(Alarm, subject=Subject.CLOCK):
    """The system clock has jumped by more than a minute, or was far from the chain's time at the start. The process
    keeps its former time, or the chain's, so nothing expires early or is pruned. It adopts the system's time once a block
    confirms it, or after 3 hours in which no block contradicts it; a jump of less than 3 hours after 10 minutes.

    Set the clock, and run an NTP client. If the new time is right, wait, or restart the process.
    """


class ClockWrong(Alarm, subject=Subject.CLOCK, caused_by=(ClockJumped,)):
    """The node's time is more than 3 hours from the timestamps of new blocks, so the clock was wrong at the start.
    Invoices and gossip get wrong timestamps. Regtest has no such check.

    Set the clock, and run an NTP client. The node follows the correction without a restart.
    """


def duration(span_s: float) -> str:
    for unit, unit_s in (("days", 86_400), ("h", 3_600), ("min", 60)):
        if abs(span_s) >= 2 * unit_s:
            return f"{abs(span_s) / unit_s:,.0f} {unit}"
    return f"{abs(span_s):.0f} s"


def block_time_alarms(now_s: float, block_s: float, *, is_new: bool) -> Iterator[Alarm]:
    """`is_new`: the block has just been mined. An older one is only a lower bound for the time."""
    ahead_s = now_s - block_s
    if -ahead_s > BLOCK_TIME_ERROR_S or (is_new and ahead_s > BLOCK_TIME_ERROR_S):
        side = "ahead of" if ahead_s > 0 else "behind"
        yield ClockWrong(f"the clock is {duration(ahead_s)} {side} the last block's time", SET_THE_CLOCK)


class SteadyClock:
    """Mutable. It has no IO of its own, so the simulator uses it too."""

    def __init__(self, system: Callable[[], float], elapsed: Callable[[], float]) -> None:
        """`system`: Unix time. `elapsed`: never jumps, and counts while the machine is suspended."""
        self.system = system
        self._elapsed = elapsed
        self._offset_s = system() - elapsed()
        self._held_s: float | None = None  # since when nothing has contradicted the present jump
        self._is_estimate = False  # the offset is a witness's, and not an earlier one of the system clock
        self._witness: tuple[float, float] | None = None  # another clock's offset, and its error

    def doubt(self, time_s: float, error_s: float) -> None:
        """The system clock was wrong from the start. Go by `time_s` and later witnesses until it agrees with them."""
        self._offset_s, self._is_estimate = time_s - self._elapsed(), True
        self._witness = self._offset_s, error_s

    def now(self) -> float:
        system_s, elapsed_s = self.system(), self._elapsed()
        offset_s = system_s - elapsed_s
        jump_s = abs(offset_s - self._offset_s)
        if jump_s > MAX_STEP_S and not self._is_confirmed(offset_s):
            if self._held_s is None:
                self._held_s = elapsed_s
            if elapsed_s - self._held_s < (JUMP_HOLD_S if jump_s > BLOCK_TIME_ERROR_S else SMALL_JUMP_HOLD_S):
                return self._offset_s + elapsed_s
        self._offset_s, self._held_s, self._is_estimate = offset_s, None, False
        return system_s

    @property
    def jump_s(self) -> float:
        """How far the system clock is ahead of `now`; 0 unless a jump is being ignored."""
        now_s = self.now()
        return 0.0 if self._held_s is None else self.system() - now_s

    def witness(self, time_s: float, error_s: float) -> None:
        """Another source says that it is `time_s` now, give or take `error_s`."""
        elapsed_s = self._elapsed()
        self._witness = (offset_s := time_s - elapsed_s), error_s
        if self._is_estimate:
            self._offset_s = offset_s
        if self.jump_s and abs(offset_s - self._offset_s) <= error_s < abs(self.system() - time_s):
            self._held_s = elapsed_s

    def _is_confirmed(self, offset_s: float) -> bool:
        """Whether the witness is clearly nearer to the system clock than to our time, and not ahead of it."""
        if self._witness is None:
            return False
        theirs_s, error_s = self._witness
        if self._is_estimate:
            return abs(offset_s - theirs_s) <= error_s
        is_nearer = abs(offset_s - theirs_s) + error_s < abs(self._offset_s - theirs_s)
        return is_nearer and theirs_s - error_s <= offset_s

    def alarms(self) -> Iterator[Alarm]:
        if (jump_s := self.jump_s) and self._is_estimate:
            yield ClockJumped(
                f"the system clock is {duration(jump_s)} {'ahead of' if jump_s > 0 else 'behind'} the last block's "
                "time, which the node goes by",
                f"{SET_THE_CLOCK}; if the clock is right, bitcoind is stuck",
            )
        elif jump_s:
            yield ClockJumped(
                f"the system clock has jumped {duration(jump_s)} {'ahead' if jump_s > 0 else 'back'}; the node keeps "
                "its former time",
                f"{SET_THE_CLOCK}; if the new time is right, the node adopts it by itself, or at a restart",
            )
