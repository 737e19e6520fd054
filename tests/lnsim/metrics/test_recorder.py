import json

import pytest

from lnsim.metrics.histogram import Histogram
from lnsim.metrics.recorder import (
    MAX_MARKS,
    MAX_POINTS,
    MAX_REASONS,
    MetricsRecorder,
    MetricsSnapshot,
    TimelineMark,
    TimeWindow,
    UnitHistogram,
    failures,
)


class Clock:
    def __init__(self):
        self.at_s = 0.0

    def __call__(self):
        return self.at_s


@pytest.fixture
def clock():
    return Clock()


@pytest.fixture
def recorder(clock):
    return MetricsRecorder(clock)


def test_counters_histograms_and_series_become_one_flat_table(recorder, clock):
    recorder.count("payments.settled", 3)
    recorder.count("payments.settled")
    for value in (1.0, 2.0, 4.0):
        recorder.observe("reconnect", value)
    recorder.observe("sync.size", 10, unit="bytes")
    for clock.at_s, value in ((1.0, 5.0), (2.0, 9.0), (3.0, 7.0)):
        recorder.sample("backend.rss_mb", value)
    recorder.put("payments.success_ratio", 0.5)
    metrics = recorder.metrics()
    assert metrics["payments.settled"] == 4
    assert metrics["reconnect.p50_s"] == pytest.approx(2.0, rel=0.02)
    assert metrics["reconnect.max_s"] == 4.0
    assert metrics["reconnect.count"] == 3
    assert metrics["sync.size.mean_bytes"] == 10
    assert [metrics[f"backend.rss_mb.{key}"] for key in ("min", "mean", "max", "last")] == [5, 7, 9, 7]
    assert metrics["payments.success_ratio"] == 0.5
    assert list(metrics) == sorted(metrics)


def test_frontend_series_are_also_reported_together(recorder):
    recorder.sample("f1.rss_mb", 40)
    recorder.sample("f12.rss_mb", 60)
    recorder.sample("f12.rss_mb", 50)
    recorder.sample("fees.rss_mb", 900)
    metrics = recorder.metrics()
    assert metrics["frontend.rss_mb.max"] == 60
    assert metrics["frontend.rss_mb.min"] == 40
    assert metrics["frontend.rss_mb.mean"] == 50
    assert metrics["frontend.rss_mb.last"] == 50


def test_another_process_is_merged_from_json(recorder, clock):
    other = MetricsRecorder(clock)
    for each, value in ((recorder, 1.0), (other, 3.0)):
        each.observe("handshake", value)
        each.count("rude.refused")
    plain = json.loads(json.dumps(other.snapshot().to_plain()))
    recorder.merge(MetricsSnapshot.from_plain(plain))
    metrics = recorder.metrics()
    assert (metrics["handshake.count"], metrics["handshake.max_s"], metrics["rude.refused"]) == (2, 3.0, 2)


def test_a_snapshot_is_unaffected_by_later_records(recorder):
    recorder.observe("ping", 1.0)
    snapshot = recorder.snapshot()
    recorder.observe("ping", 2.0)
    assert snapshot.histograms["ping"].histogram.count == 1


def test_a_long_series_is_thinned_but_keeps_its_peak_and_its_figures(recorder, clock):
    count, peak = 5 * MAX_POINTS, 3 * MAX_POINTS + 7
    for step in range(count):
        clock.at_s = float(step)
        recorder.sample("payments.settled_per_s", 0.0 if step == peak else 100.0 + step % 3)
    series = recorder.series()["payments.settled_per_s"]
    assert len(series.times) == len(series.values) <= MAX_POINTS
    assert series.times == sorted(series.times)
    assert (series.times[series.values.index(0.0)], series.times[-1]) == (peak, pytest.approx(count, abs=9))
    metrics = recorder.metrics()
    assert metrics["payments.settled_per_s.min"] == 0.0
    assert metrics["payments.settled_per_s.last"] == 100.0 + (count - 1) % 3


def test_marks_carry_their_time_and_are_bounded(recorder, clock):
    clock.at_s = 20.0
    recorder.mark("fault", "kill f1", until_s=22.5)
    assert recorder.marks == [TimelineMark("fault", "kill f1", 20.0, 22.5)]
    for _ in range(MAX_MARKS):
        recorder.mark("info", "block")
    assert len(recorder.marks) == MAX_MARKS


def test_one_name_has_one_unit(recorder):
    recorder.observe("sync", 1.0)
    with pytest.raises(AssertionError, match="measured in 's'"):
        recorder.observe("sync", 1.0, unit="ms")


def test_any_percentile_can_be_requested(recorder):
    for number in range(1, 1_001):
        recorder.observe("ping", number / 1_000)
    assert recorder.figure("ping.p95_s") == pytest.approx(0.95, rel=0.02)
    assert recorder.figure("ping.p99.9_s") == pytest.approx(0.999, rel=0.02)
    assert recorder.figure("ping.count") == 1_000
    assert recorder.figure("pong.p95_s") is None


def test_a_window_has_what_belongs_to_its_time(recorder, clock):
    window = recorder.within(TimeWindow(10.0, 20.0))
    for clock.at_s in (5.0, 10.0, 15.0, 20.0):
        recorder.count("payments.settled")
        recorder.observe("payments", clock.at_s)
        recorder.sample("f1.rss_mb", clock.at_s)
    recorder.count("payments.settled", at_s=12.0)  # it ended late, and belongs to its beginning
    other = MetricsRecorder(clock)
    other.count("ping.answered")
    other.observe("ping", 1.0)
    clock.at_s = 16.0
    recorder.merge(other.snapshot())
    metrics = window.metrics()
    assert metrics["payments.settled"] == 3
    assert (metrics["payments.count"], metrics["payments.max_s"]) == (2, 15.0)
    assert (metrics["frontend.rss_mb.min"], metrics["frontend.rss_mb.max"]) == (10.0, 15.0)
    assert (metrics["ping.answered"], metrics["ping.count"]) == (1, 1)
    assert recorder.figure("payments.settled") == 5


def test_failures_are_counted_by_reason_however_each_is_worded(recorder):
    for number in range(3):
        recorder.fail(f"payment {number:08x}ab: 2,345,{number}00 msat are too much")
    recorder.fail("no route")
    assert failures(recorder.metrics()) == {"payment …: … msat are too much": 3, "no route": 1}
    for number in range(2 * MAX_REASONS):
        recorder.fail(f"reason {number}")
    told = failures(recorder.metrics())
    assert len(told) == MAX_REASONS + 1
    assert sum(told.values()) == 4 + 2 * MAX_REASONS


def test_a_histogram_without_samples_has_no_percentiles():
    recorder = MetricsRecorder(lambda: 0.0)
    recorder.merge(MetricsSnapshot({}, {"ping": UnitHistogram("s", Histogram())}))
    assert recorder.metrics() == {"ping.count": 0}
    assert recorder.figure("ping.p95_s") is None
