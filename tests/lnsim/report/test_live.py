"""Live metrics: what a scrape gets during a run, and that the dashboard asks for nothing else."""

import json
import re
import socket
import subprocess
from urllib.request import urlopen

import pytest
from missing import installed
from prometheus_client.parser import text_string_to_metric_families
from stand_in import paying, scenario_of

from lnsim.metrics.recorder import MetricsRecorder
from lnsim.report.live import WatchedRun, serving
from node.errors import Refused


@pytest.fixture
def served(monkeypatch):
    monkeypatch.setattr("lnsim.report.live.LAST_SCRAPE_S", 0)
    recorder = MetricsRecorder(lambda: 0.0)
    for name, value in {"payments.attempted": 5, "payments.shed": 1, "warmup.payments.settled": 9}.items():
        recorder.count(name, value)
    for latency_s in (0.004, 0.04, 400):
        recorder.count("payments.settled")
        recorder.observe("payments", latency_s)
    recorder.fail('no "route"\n')
    recorder.observe("generator.lag", 0.001)
    for name in ("backend.cpu_share", "backend.rss_mb", "payments.in_flight"):
        recorder.sample(name, 2)
    with serving("0") as live:
        live.watch(
            WatchedRun(
                scenario_of(paying(rate_per_s=1, name="burst"), duration_s=9, name="s"),
                "cluster",
                1,
                recorder,
            )
        )

        def get(path):
            with urlopen(live.url + path) as answer:
                return answer.read().decode()

        yield recorder, get


def values(text):
    samples = (each for family in text_string_to_metric_families(text) for each in family.samples)
    return {
        (each.name, *(v for k, v in sorted(each.labels.items()) if k != "scenario")): each.value
        for each in samples
    }


def test_a_scrape_follows_the_run(served):
    recorder, get = served
    found = values(get("/metrics"))
    assert found["lnsim_payments_offered_total", "measured"] == 6
    assert [found["lnsim_payments_total", "settled", phase] for phase in ("measured", "warmup")] == [3, 9]
    buckets = [
        found["lnsim_payment_latency_seconds_bucket", le, "measured"]
        for le in ("0.003", "0.005", "100.0", "+Inf")
    ]
    assert buckets == [0, 1, 2, 3]
    assert found["lnsim_process_resident_memory_bytes", "backend"] == 2e6
    recorder.count("payments.failed")
    assert values(get("/metrics"))["lnsim_payments_total", "failed", "measured"] == 1


@pytest.mark.e2e
def test_the_dashboard_asks_valid_queries_of_what_is_served(served, tmp_path):
    _, get = served
    queries = [
        target["expr"] for panel in json.loads(get("/grafana.json"))["panels"] for target in panel["targets"]
    ]
    assert set(re.findall(r"lnsim_\w+", " ".join(queries))) <= {name for name, *_ in values(get("/metrics"))}
    rules = [
        {"record": f"q{n}", "expr": each.replace("$__rate_interval", "5s")} for n, each in enumerate(queries)
    ]
    (tmp_path / "rules.json").write_text(json.dumps({"groups": [{"name": "all", "rules": rules}]}))
    promtool = installed("promtool")
    subprocess.run([promtool, "check", "rules", tmp_path / "rules.json"], check=True)
    subprocess.run([promtool, "check", "metrics"], input=get("/metrics"), text=True, check=True)


def test_an_address_that_cannot_be_used_is_refused():
    with socket.create_server(("127.0.0.1", 0)) as taken:
        for address in (str(taken.getsockname()[1]), "nonsense", "unix:/x"):
            with pytest.raises(Refused, match="--prometheus"), serving(address):
                pass
