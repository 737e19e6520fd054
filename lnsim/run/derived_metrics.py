"""A run's derived metrics: payment rates per second, final ratios, and each node's forwards."""

import asyncio
from collections import Counter, deque
from collections.abc import AsyncIterator, Mapping

from lnsim.metrics.histogram import Histogram
from lnsim.metrics.recorder import MetricsRecorder, TimeWindow
from lnsim.process.api_client import CallableNode, calls
from lnsim.run.checks.afterwards import Channels
from lnsim.run.timing import ScenarioClock
from lnsim.scenario.metrics import FORWARDS, OF_A_CHANNEL, OF_A_FORWARDER
from lnsim.scenario.model import Topology
from lnsim.scenario.policies import ChannelEnd, forwarders
from lnsim.scenario.scopes import ALL, WARMUP
from node.schema.forwards import ForwardInfo

ENDED = ("settled", "failed", "unknown")
COUNTED = ("attempted", "shed", *ENDED)
PLOTTED = {
    "offered": ("attempted", "shed"),
    "dropped": ("shed",),
    "settled": ("settled",),
    "failed": ("failed",),
}
SAMPLE_S = 1.0
WHOLE_S = 0.99 * SAMPLE_S
MAX_HISTORY = 600  # samples: more than a terminal has columns
PAGE = 10_000  # the most that the API returns at once


class PaymentRateSampler:
    """Samples payment rates into time series each second, including the warm-up."""

    def __init__(self, recorder: MetricsRecorder, clock: ScenarioClock) -> None:
        self.in_flight = 0
        self.settled_per_s: deque[float] = deque(maxlen=MAX_HISTORY)  # the latest: a long series is thinned
        self._recorder = recorder
        self._clock = clock
        self._last = dict.fromkeys(PLOTTED, 0.0)
        self._last_s = clock.now_s()
        self._latencies = Histogram()  # since the last sample

    def settled(self, latency_s: float) -> None:
        self._latencies.observe(latency_s)

    async def run(self) -> None:
        """Sample until cancelled. It queries no node, so a node that stalls leaves no gap."""
        try:
            while True:
                await asyncio.sleep(SAMPLE_S)
                self.sample()
        except asyncio.CancelledError:
            self.finish()
            raise

    def finish(self) -> None:
        """The last second. If the run ended within it, it is plotted but leaves the gauges alone."""
        if self._clock.now_s() - self._last_s >= WHOLE_S:
            self.sample()
            return
        totals, at_s = self._totals(), self._last_s + SAMPLE_S
        if totals == self._last:
            return
        points = {f"{name}_per_s": (total - self._last[name]) / SAMPLE_S for name, total in totals.items()}
        for name, value in (points | self._gauges()).items():
            self._recorder.plot(f"payments.{name}", value, at_s)

    def _totals(self) -> dict[str, float]:
        count = self._recorder.counter
        return {
            name: sum(count(f"{scope}payments.{part}") for scope in (ALL, WARMUP) for part in parts)
            for name, parts in PLOTTED.items()
        }

    def _gauges(self) -> dict[str, float]:
        found: dict[str, float] = {"in_flight": self.in_flight}
        if self._latencies.count:
            found |= {"p50_s": self._latencies.percentile(0.5), "p99_s": self._latencies.percentile(0.99)}
        return found

    def sample(self) -> None:
        recorder, now_s = self._recorder, self._clock.now_s()
        for name, total in self._totals().items():
            per_s = (total - self._last[name]) / (now_s - self._last_s)
            recorder.sample(f"payments.{name}_per_s", per_s)
            if name == "settled":
                self.settled_per_s.append(per_s)
            self._last[name] = total
        self._last_s = now_s
        for name, value in self._gauges().items():
            recorder.sample(f"payments.{name}", value)
        self._latencies = Histogram()


def summarize(recorder: MetricsRecorder, scopes: Mapping[str, TimeWindow], lasted: TimeWindow) -> None:
    """Derive the totals, ratios and rates of payments from their counters, and record them."""
    for scope, window in scopes.items():
        prefix = f"{scope}payments."
        if not recorder.has_counter(f"{prefix}attempted"):
            continue
        started, dropped, settled, *lost = (recorder.counter(prefix + name) for name in COUNTED)
        offered = started + dropped
        figures = {
            "offered": offered,
            "started": started,
            "dropped": dropped,
            "pending": pending(recorder, scope),
        }
        if offered:
            figures["dropped_ratio"] = dropped / offered
        if ended := settled + sum(lost):
            figures["success_ratio"] = settled / ended
        if lasted_s := lasted.shared_s(window):
            figures["offered_per_s"] = offered / lasted_s
            figures["settled_per_s"] = recorder.counter(f"{prefix}settled_in_window") / lasted_s
        for name, value in figures.items():
            recorder.put(prefix + name, value)


def pending(recorder: MetricsRecorder, scope: str) -> float:
    """Payments that were begun and have not ended."""
    ended = sum(recorder.counter(f"{scope}payments.{name}") for name in ENDED)
    return recorder.counter(f"{scope}payments.attempted") - ended


async def count_forwards(
    topology: Topology,
    nodes: Mapping[str, CallableNode],
    opened: Mapping[tuple[str, str], ChannelEnd],
    channels: Channels,
    recorder: MetricsRecorder,
) -> None:
    """`opened` is by node and channel id, and `channels` are those of the start. Raises CallFailed."""
    for name, ends in forwarders(topology).items():
        if name not in nodes:
            continue
        named = {
            scid: opened[name, channel["channel_id"]].name
            for channel in channels[name]
            if (name, channel["channel_id"]) in opened
            for scid in (channel["short_channel_id"], channel["alias"])
        }
        figures = Counter[str](dict.fromkeys(OF_A_FORWARDER, 0))
        figures.update({f"{end.name}.{figure}": 0 for end in ends for figure in OF_A_CHANNEL})
        async for forward in _history(nodes[name]):
            own = {"count": 1, "volume_msat": forward["out_msat"], "fees_msat": forward["fee_msat"]}
            figures.update(own)
            # A fee belongs to the outgoing channel, whose policy set it. Channels opened by workloads have no name.
            if outgoing := named.get(forward["out_channel"]):
                figures.update({f"{outgoing}.{figure}": value for figure, value in own.items()})
            if incoming := named.get(forward["in_channel"]):
                figures[f"{incoming}.incoming_msat"] += forward["in_msat"]
        figures["failed"] = sum(day["not_forwarded"] for day in await calls(nodes[name]).days())
        for figure, value in figures.items():
            recorder.put(f"{FORWARDS}{name}.{figure}", value)


async def _history(node: CallableNode) -> AsyncIterator[ForwardInfo]:
    after = 0
    while True:
        page = await calls(node).forwards(after=after, count=PAGE)
        for forward in page:
            yield forward
        if len(page) < PAGE:
            return
        after = page[-1]["number"]
