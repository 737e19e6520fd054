"""The traffic of each frontend in the last two minutes, for the dashboard's charts. It is not stored."""

from collections.abc import Callable, Mapping

from node.backend.link.links import FrontendLink

KEPT_SAMPLES = 120  # one a second


class TrafficHistory:
    def __init__(self, monotonic: Callable[[], float], links: Mapping[str, FrontendLink]) -> None:
        self._monotonic = monotonic
        self._links = links
        self.bytes_per_s: dict[str, tuple[int | None, ...]] = {}  # oldest first; None while its link was down
        self._totals: dict[str, int] = {}
        self._sampled_s = monotonic()

    def on_beat(self) -> None:
        now_s = self._monotonic()
        elapsed_s, self._sampled_s = now_s - self._sampled_s, now_s
        statuses = {name: link.status for name, link in self._links.items() if link.status is not None}
        before, self._totals = self._totals, {name: s.bytes_in + s.bytes_out for name, s in statuses.items()}
        for name in {**self.bytes_per_s, **self._totals}:
            moved_per_s = None
            if (total := self._totals.get(name)) is not None:
                moved = max(0, total - before.get(name, total))  # a restarted one counts from 0
                moved_per_s = round(moved / elapsed_s) if elapsed_s > 0 else 0
            samples = self.bytes_per_s[name] = (*self.bytes_per_s.get(name, ()), moved_per_s)[-KEPT_SAMPLES:]
            if samples.count(None) == len(samples):
                del self.bytes_per_s[name]
