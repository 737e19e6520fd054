"""A soak test tells a plateau from a leak."""

import csv
import math
import os
import random

import pytest
from world_scenarios import ORIGIN

from lnsim.commands.run.show import QuietDisplay
from lnsim.commands.world_run import run_world
from lnsim.metrics.recorder import MetricsRecorder, TimeSeries
from lnsim.process.api_client import CallFailed
from lnsim.process.footprint import cpu_s, footprint
from lnsim.report.sample_log import sample_log
from lnsim.run.workloads.growth import growth
from lnsim.scenario.load import load
from node.backend.payments import sending
from node.errors import Refused

MINUTES = range(101)
SHORT_YEAR = """# Nothing grows in some hours.
duration_s: 36
modes: [world]
topology:
  cluster: {frontends: 1, backend: {keep_expired_invoices_s: 60}}
  peers:
    shops: {count: 2, channels: {}}
workloads:
  - {run: skip_time, start_s: 9, every_s: 8, by_s: 1h}
  - {run: growth, group: shops, start_s: 2, every_s: 4, repeats: 1}
expect:
  - soak.failed == 0
  - skipped.blocks == 24
  - growth.worst_container < 1
  - growth.backend.tasks == 0
  - growth.backend.fds == 0
  - growth.cost.countpayments_share < 10%
"""


def series(value):
    return TimeSeries([60.0 * minute for minute in MINUTES], [value(minute) for minute in MINUTES])


def memory_growth(value):
    return growth({"soak.backend.memory_mb": series(value)})["growth.backend.memory_mb"]


def test_a_cache_that_fills_in_the_first_half_does_not_count():
    assert memory_growth(lambda minute: 100 + min(minute, 45)) == 0


def test_a_leak_shows_through_a_cache_noise_and_outliers():
    draw = random.Random(1)

    def leaking(minute):
        return 100 + min(minute, 20) + minute / 10 + draw.uniform(-1, 1) + (50 if minute in (50, 51) else 0)

    assert memory_growth(leaking) == pytest.approx(5, abs=1)


def test_a_leak_shows_where_memory_is_taken_in_steps():
    assert memory_growth(lambda minute: 100 + minute // 10) == pytest.approx(5, abs=1)


def test_calls_and_the_database_are_judged_by_all_samples():
    found = growth(
        {
            "soak.cost.peers": series(lambda _: 2.0),
            "soak.cost.invoices": series(lambda minute: 4 + minute / 50),
            "soak.payments": series(lambda minute: 1_000 + 10 * minute),
            "soak.database.bytes": series(lambda minute: 1e6 + 7_000 * minute),
        }
    )
    assert found == pytest.approx(
        {
            "growth.cost.peers_share": 0,
            "growth.cost.invoices_share": 0.5,
            "growth.worst_call_share": 0.5,
            "growth.database.per_payment_bytes": 700,
        }
    )


def test_too_few_samples_give_no_figure():
    assert growth({"soak.backend.fds": TimeSeries([0.0, 1, 2, 3, 4, 5], [9.0] * 6)}) == {}


def test_the_descriptors_and_the_cpu_time_of_a_process():
    before, before_s = footprint(os.getpid()), cpu_s(os.getpid())
    ends = [end for _ in range(50) for end in os.pipe()]
    after = footprint(os.getpid())
    for end in ends:
        os.close(end)
    assert after["fds"] - before["fds"] > 50
    assert after["memory_mb"] > 10
    assert cpu_s(os.getpid()) > before_s
    with pytest.raises(CallFailed):
        footprint(None)


def test_samples_are_on_the_disk_before_the_run_ends(tmp_path):
    recorder, path = MetricsRecorder(lambda: 1.5), tmp_path / "new" / "samples.csv"
    with sample_log(path) as recorder.on_sample:
        recorder.sample("f1.sessions", 3)
        rows = list(csv.reader(path.read_text().splitlines()))
    assert rows == [["metric", "at_s", "value"], ["f1.sessions", "1.5", "3"]]
    with pytest.raises(Refused, match="--samples"), sample_log(tmp_path):
        pass


def short_year(tmp_path, *overrides):
    (path := tmp_path / "short.yaml").write_text(SHORT_YEAR)
    return load(path, overrides)


def test_a_leak_of_one_entry_for_each_payment_fails_a_run(tmp_path, monkeypatch):
    monkeypatch.setattr(sending, "MAX_ENDED_KEPT", math.inf)
    result = run_world(short_year(tmp_path), 1, ORIGIN, QuietDisplay())
    assert result.complaints == []
    assert [check.text for check in result.expectations if not check.holds] == ["growth.worst_container < 1"]
    grown = {
        name: round(value) for name, value in result.metrics.items() if name.startswith("growth.container.")
    }
    assert (
        grown.pop("growth.container.backend.PaymentSender._ended") == 4
    )  # the hub pays once for each sample
    assert grown.pop("growth.container.backend.ReplayLog._entries")  # its onions outlast this run
    assert not any(grown.values()), grown


@pytest.mark.parametrize(
    ("override", "complaint"),
    [
        ("modes=[cluster]", "world mode only"),
        ("topology.peers.shops.count=1", "a forward needs two"),
        ("workloads[0].every_s=0.001", "skip at most 730"),
    ],
)
def test_what_cannot_be_run_is_refused(tmp_path, override, complaint):
    with pytest.raises(Refused, match=complaint):
        short_year(tmp_path, override)
