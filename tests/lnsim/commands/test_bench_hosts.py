"""The benchmarks `hosts` and `sizing`."""

import cpu_cgroups
import pytest
from rich.console import Console

from lnsim.commands.bench.hosts import scaling, sizing
from lnsim.commands.bench.hosts.load import Load, Measured
from lnsim.commands.bench.plan import BenchmarkPlan
from lnsim.commands.bench.registry import BENCHMARKS
from lnsim.stages.cluster.cpu_limits import QuotaUse

SECONDS = 10.0


def node(capacity_per_s, *, slow_from_per_s=1e9, starved_share=0.0):
    """A node that works off a backlog at its capacity."""

    async def step(per_s):
        use = per_s / capacity_per_s
        return Measured(
            duration_s=SECONDS * max(1, use),
            done=Load(duplicates_per_s=min(per_s, capacity_per_s)),
            skipped=0,
            p99_s=2.0 if per_s >= slow_from_per_s else 0.1,
            late_s=0.0,
            cores={},
            quotas={"backend": QuotaUse(0.3, 0, 0), "f1": QuotaUse(min(1, use), 0, starved_share)},
        )

    return step


def shown(renderable):
    console = Console(record=True, width=200)
    console.print(renderable)
    return console.export_text()


@pytest.mark.parametrize("first_per_s", [200, 900, 2_500])
async def test_the_search_reports_what_was_done_and_never_what_was_only_offered(first_per_s):
    found = await scaling.highest(node(1_000), first_per_s, SECONDS)
    assert 900 <= found["per_s"] <= 1_000 < found["fails_at_per_s"]


async def test_slow_payments_end_the_search_below_the_capacity():
    found = await scaling.highest(node(1_000, slow_from_per_s=500), 700, SECONDS)
    assert 450 <= found["per_s"] < 500


async def test_figures_that_the_machine_or_the_search_limited_say_so():
    row = {
        "peers": await scaling.highest(node(1_000, starved_share=0.4), 700, SECONDS),
        "flood": await scaling.highest(node(1e9), 700, SECONDS),
        "reconnects": await scaling.highest(node(1_000, slow_from_per_s=0), 700, SECONDS),
    }
    assert row["reconnects"]["per_s"] == 0
    text = shown(scaling.show({"1": row}))
    assert text.count("lost up to 40% of its quota") == text.count("every load held") == 1


async def test_a_rival_that_fails_or_holds_no_load_is_shown_with_what_it_did():
    slow = await scaling.highest(node(1_000, slow_from_per_s=0), 2_000, SECONDS)
    row = {"peers": slow, "reconnects": slow | {"missing": 7}, "version": "Eclair 1", "settings": "a=b"}
    text = shown(scaling.show({"eclair 1": row, "eclair 2": {"error": "f2 ended"}}))
    for part in ("up to 1,000 a second", "7 peers were not back", "Eclair 1: a=b", "2 failed: f2 ended"):
        assert part in text


@pytest.mark.e2e
def test_hosts_on_a_real_cluster(tmp_path, monkeypatch):
    cpu_cgroups.require()
    monkeypatch.setattr(scaling, "MAX_STEPS", 1)
    monkeypatch.setattr(scaling, "FIRST_PER_CORE_S", 4_000)
    plan = BenchmarkPlan(
        directory=tmp_path, seconds=0.6, host_cores=0.5, frontends=(1,), reconnecting_peers=20
    )
    row = BENCHMARKS["hosts"].run(plan)["1"]
    assert row.keys() == scaling.TITLES.keys()
    assert all(found["backend_quota_share"] > 0 == found["skipped"] for found in row.values())
    assert row["flood"]["new_per_s"] > 0
    assert row["reconnects"]["ratio"] == 1
    assert cpu_cgroups.groups_of() == []


def test_the_model_adds_up_the_costs_with_an_idle_cost_for_each_frontend():
    costs = {kind: {"backend": 0.0, "frontends": 0.0} for kind in sizing.NAMES} | {
        "idle": {"backend": 0.01, "frontends": 0.002},
        "peer": {"backend": 1e-6, "frontends": 5e-6},
        "payments_per_s": {"backend": 0.004, "frontends": 0.001},
    }
    predicted = sizing.predict(costs, 3, 1_000, Load(payments_per_s=50))
    assert predicted == pytest.approx({"backend": 0.211, "frontends": 0.061})
    test = {side: {"predicted": cores, "measured": 0.2, "error": 0.05} for side, cores in predicted.items()}
    text = shown(sizing.show({"costs": costs, "test": test | {"skipped": 2}}))
    assert all(part in text for part in ("4,000.0 µs", "0.211", "+5%", "2 payments or downloads failed"))


@pytest.mark.scenarios
def test_sizing_on_real_clusters(tmp_path):
    figures = BENCHMARKS["sizing"].run(BenchmarkPlan(directory=tmp_path, seconds=1.0, reconnecting_peers=100))
    assert figures["costs"].keys() == sizing.NAMES.keys()
    assert figures["costs"]["payments_per_s"]["backend"] > figures["costs"]["duplicates_per_s"]["backend"]
    assert all(figures["test"][side]["predicted"] > 0 == figures["test"]["skipped"] for side in sizing.SIDES)
