"""Divides the wallet funds that `node.payment.exposure` has reserved among the jobs that they are for."""

from collections.abc import Sequence

from node.feebump.planner.jobs import BumpJob
from node.feebump.planner.model import FeeReservation


class ReservedFunds:
    """Mutable, within one plan."""

    def __init__(self, reservations: Sequence[FeeReservation]) -> None:
        # the largest claim first, so that a job takes its own before that of a smaller HTLC
        self._reservations = sorted(reservations, key=lambda each: (each.htlc_sat > 0, -each.htlc_sat))
        self._left_sat = [each.sat for each in self._reservations]
        self._by_close: dict[bytes, list[int]] = {}
        for index, reservation in enumerate(self._reservations):
            for close in reservation.closes:
                self._by_close.setdefault(close, []).append(index)
        self.total_sat = sum(self._left_sat)

    def available_sat(self, job: BumpJob) -> int:
        return sum(self._left_sat[index] for index in self._of(job))

    def cpfp_sat(self, job: BumpJob) -> int:
        """What is left for a child beyond its grant."""
        return sum(self._left_sat[index] for index in self._of(job) if not self._reservations[index].htlc_sat)

    def take(self, job: BumpJob, sat: int) -> int:
        """Returns the part that its reservations do not cover."""
        for index in self._of(job):
            taken_sat = min(sat, self._left_sat[index])
            self._left_sat[index] -= taken_sat
            sat -= taken_sat
        return sat

    def _of(self, job: BumpJob) -> list[int]:
        if not self._reservations:
            return []
        commitment = (job.after or job).commitment
        closes = {commitment.channel_id} if commitment else {htlc.outpoint[0] for htlc in job.htlcs}
        indices = {index for close in closes for index in self._by_close.get(close, ())}
        return sorted(index for index in indices if self._reservations[index].htlc_sat <= job.value_sat)
