"""Prometheus metrics: one registry per process, filled at scrape time from the counters of its parts.

There is no global registry: a process passes functions that read its parts, so a hot path increments an
integer at most. Names are `lnnode_...`, with the unit last.
"""

from collections.abc import Callable, Iterable, Iterator

from prometheus_client import CollectorRegistry, PlatformCollector, ProcessCollector
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from node.runtime.histogram import FixedHistogram

Gather = Callable[[], Iterator[Metric]]
Rows = Iterable[tuple[tuple[str, ...], float]]


class _CallbackCollector(Collector):
    def __init__(self, gather: Gather) -> None:
        self._gather = gather

    def collect(self) -> Iterator[Metric]:
        return self._gather()


def registry(*gatherers: Gather) -> CollectorRegistry:
    """A registry of these metrics, and of the process's memory, CPU and open files."""
    made = CollectorRegistry()
    for gather in gatherers:
        made.register(_CallbackCollector(gather))
    ProcessCollector(registry=made)
    PlatformCollector(registry=made)
    return made


def gauge(name: str, about: str, value: float) -> Metric:
    return GaugeMetricFamily(name, about, float(value))


def certificate_expiry(expires_s: float) -> Metric:
    about = "when this process's certificate, or its CA, expires"
    return gauge("lnnode_certificate_expiry_timestamp_seconds", about, expires_s)


def longest_pause(seconds: float) -> Metric:
    return gauge(
        "lnnode_longest_pause_seconds", "longest stall of the event loop in the last minute", seconds
    )


def counter(name: str, about: str, value: float) -> Metric:
    return CounterMetricFamily(name, about, float(value))


def gauges(name: str, about: str, labels: tuple[str, ...], rows: Rows) -> Metric:
    """One gauge for each combination of labels."""
    family = GaugeMetricFamily(name, about, labels=labels)
    for values, value in rows:
        family.add_metric(values, float(value))
    return family


def counters(name: str, about: str, labels: tuple[str, ...], rows: Rows) -> Metric:
    """One counter for each combination of labels."""
    family = CounterMetricFamily(name, about, labels=labels)
    for values, value in rows:
        family.add_metric(values, float(value))
    return family


def histogram(name: str, about: str, value: FixedHistogram) -> Metric:
    return HistogramMetricFamily(name, about, buckets=value.cumulative(), sum_value=value.total)
