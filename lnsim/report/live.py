"""A run's metrics while it goes on, served for Prometheus, and the Grafana dashboard that shows them."""

import socket
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from importlib.resources import files
from itertools import accumulate
from socketserver import TCPServer
from typing import Any

from msgspec import Struct
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from lnsim.metrics.histogram import Histogram
from lnsim.metrics.recorder import FAILURES, MetricsRecorder, UnitHistogram, failures
from lnsim.scenario.model import Scenario
from lnsim.scenario.scopes import ALL, WARMUP, scopes
from node.errors import Refused
from node.inputs.addresses import parse_address

OPTION = "--prometheus"
DASHBOARD = "grafana.json"
TEXT_FORMAT = "text/plain; version=0.0.4; charset=utf-8"
REQUEST_TIMEOUT_S = 10.0
LAST_SCRAPE_S = 5.0  # at the end, for the final counts
# From 1 ms to 100 s, each about 1.5 times the last.
BOUNDS_S = (*(round(step * 10.0**power, 4) for power in range(-3, 2) for step in (1, 1.5, 2, 3, 5, 7)), 100.0)
OUTCOMES = {"settled": "settled", "failed": "failed", "unknown": "unknown", "dropped": "shed"}
PROCESS_GAUGES = {
    "cpu_share": ("lnsim_process_cpu_cores", "CPU use of a process, in cores.", 1.0),
    "rss_mb": ("lnsim_process_resident_memory_bytes", "Resident memory of a process.", 1e6),
}


class WatchedRun(Struct, frozen=True):
    scenario: Scenario
    mode: str
    seed: int
    recorder: MetricsRecorder


class LiveMetrics(Collector):
    """Collects the metrics of the latest run passed to `watch`.

    It runs in the server's threads, and only reads.
    """

    def __init__(self) -> None:
        self.url = ""
        self.scraped = threading.Event()
        self._run: WatchedRun | None = None

    def watch(self, run: WatchedRun) -> None:
        self._run = run

    def collect(self) -> Iterator[Metric]:
        if (run := self._run) is None:
            return
        snapshot, gauges = run.recorder.snapshot(), run.recorder.latest()
        info = GaugeMetricFamily("lnsim_run_info", "The current run.", labels=("mode", "seed"))
        info.add_metric((run.mode, str(run.seed)), 1)
        families = (
            info,
            *_payments(run.scenario, snapshot.counters, snapshot.histograms),
            *_others(snapshot.counters, snapshot.histograms),
            *_gauges(gauges),
        )
        for family in families:
            family.samples = [
                each._replace(labels={"scenario": run.scenario.name, **each.labels})
                for each in family.samples
            ]
            yield family


def _payments(
    scenario: Scenario, counters: Mapping[str, float], histograms: Mapping[str, UnitHistogram]
) -> Iterator[Metric]:
    """The run's families have a payment once, by `phase`; the workloads' have it for each name that covers it."""
    named = {scope: scope.rstrip(".") for scope in scopes(scenario) if scope not in (ALL, WARMUP)}
    for prefix, label, parts in (
        ("lnsim", "phase", {ALL: "measured", WARMUP: "warmup"}),
        ("lnsim_workload", "workload", named),
    ):
        offered = CounterMetricFamily(
            f"{prefix}_payments_offered", "Payments that were due.", labels=(label,)
        )
        ended = CounterMetricFamily(f"{prefix}_payments", "Payments by outcome.", labels=(label, "outcome"))
        latency = HistogramMetricFamily(
            f"{prefix}_payment_latency_seconds", "From intended start to settlement.", labels=(label,)
        )
        for scope, name in parts.items():
            due = sum(counters.get(f"{scope}payments.{each}", 0) for each in ("attempted", "shed"))
            offered.add_metric((name,), due)
            for outcome, counter in OUTCOMES.items():
                ended.add_metric((name, outcome), counters.get(f"{scope}payments.{counter}", 0))
            measured = histograms.get(f"{scope}payments")
            _add(latency, name, measured.histogram if measured else Histogram())
        yield from (offered, ended, latency)
    reasons = CounterMetricFamily("lnsim_payment_failures", "Failed payments by reason.", labels=("reason",))
    for reason, count in failures(counters).items():
        reasons.add_metric((reason,), count)
    yield reasons


def _others(counters: Mapping[str, float], histograms: Mapping[str, UnitHistogram]) -> Iterator[Metric]:
    counted = CounterMetricFamily(
        "lnsim_events", "Each counter, by its name in expectations.", labels=("name",)
    )
    for name, value in counters.items():
        if not name.startswith(FAILURES):
            counted.add_metric((name,), value)
    durations = HistogramMetricFamily("lnsim_duration_seconds", "Each other duration.", labels=("name",))
    for name, measured in histograms.items():
        if measured.unit == "s" and name.rpartition(".")[2] != "payments":
            _add(durations, name, measured.histogram)
    yield from (counted, durations)


def _gauges(latest: Mapping[str, float]) -> Iterator[Metric]:
    of_processes = {
        key: GaugeMetricFamily(name, text, labels=("process",))
        for key, (name, text, _) in PROCESS_GAUGES.items()
    }
    others = GaugeMetricFamily(
        "lnsim_sample", "Each other gauge, by its name in expectations.", labels=("name",)
    )
    for name, value in latest.items():
        process, _, key = name.rpartition(".")
        if key in of_processes:
            of_processes[key].add_metric((process,), value * PROCESS_GAUGES[key][2])
        else:
            others.add_metric((name,), value)
    yield from (*of_processes.values(), others)


def _add(family: HistogramMetricFamily, label: str, histogram: Histogram) -> None:
    """Add a histogram, assigning each of our buckets to a Prometheus bucket by its midpoint."""
    counts = [0] * (len(BOUNDS_S) + 1)
    for low, high, count in histogram.bars():
        counts[sum((low + high) / 2 > bound for bound in BOUNDS_S)] += count
    bounds = (*map(str, BOUNDS_S), "+Inf")
    family.add_metric((label,), list(zip(bounds, accumulate(counts), strict=True)), histogram.total)


@contextmanager
def serving(address: str) -> Iterator[LiveMetrics | None]:
    """At PORT on loopback, or at HOST:PORT; None without an address. Raises Refused."""
    if not address:
        yield None
        return
    live = LiveMetrics()
    with _listen(address, live) as server:
        threading.Thread(target=server.serve_forever, args=(0.1,), name="metrics", daemon=True).start()
        try:
            yield live
            if live.scraped.is_set():
                live.scraped.clear()
                live.scraped.wait(LAST_SCRAPE_S)
        finally:
            server.shutdown()


def _listen(address: str, live: LiveMetrics) -> ThreadingHTTPServer:
    kind, host, port = parse_address(f"127.0.0.1:{address}" if address.isdigit() else address, OPTION)
    if kind != "tcp":
        raise Refused(f"{OPTION} {address}: write PORT or HOST:PORT, such as 9464")
    registry = CollectorRegistry()
    registry.register(live)

    class Handler(BaseHTTPRequestHandler):
        timeout = REQUEST_TIMEOUT_S

        def do_GET(self) -> None:
            path = self.path.partition("?")[0]
            if path == "/metrics":
                self._answer(TEXT_FORMAT, generate_latest(registry))
                live.scraped.set()
            elif path == f"/{DASHBOARD}":
                self._answer("application/json", (files("lnsim.report") / DASHBOARD).read_bytes())
            else:
                self.send_error(HTTPStatus.NOT_FOUND, explain=f"There are /metrics and /{DASHBOARD}")

        def _answer(self, content_type: str, body: bytes) -> None:
            self.send_response(HTTPStatus.OK)
            self.send_header("Content-Type", content_type)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            with suppress(ConnectionError):
                self.wfile.write(body)

        def log_message(self, *_: Any, **__: Any) -> None:
            """Log nothing, since the run uses the terminal."""

    class Server(ThreadingHTTPServer):
        address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        server_bind = TCPServer.server_bind  # without the reverse DNS look-up, which may take seconds

    host = host or "127.0.0.1"
    try:
        server = Server((host, port), Handler)
    except OSError as error:
        raise Refused(f"{OPTION} {address}: {error.strerror}; choose another address") from error
    live.url = f"http://{f'[{host}]' if ':' in host else host}:{server.server_address[1]}"
    return server
