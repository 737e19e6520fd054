"""`lnsim bench hosts` and `failover` with `--against eclair`, on a real Eclair cluster."""

import cpu_cgroups
import pytest
from msgspec.structs import replace
from programs import find

from lnsim.commands.bench import failover_eclair
from lnsim.commands.bench.hosts import scaling
from lnsim.commands.bench.plan import BenchmarkPlan
from lnsim.commands.bench.registry import BENCHMARKS
from lnsim.commands.bench.rivals import RIVALS

MISSING = [program for program in ("eclair-node.sh", "eclair-front.sh") if not find(program)]

pytestmark = [
    pytest.mark.neighbours,
    pytest.mark.timeout(900),
    pytest.mark.skipif(bool(MISSING), reason=f"not installed: {', '.join(MISSING)}"),
]


def test_an_eclair_cluster_carries_every_load_under_its_limits(tmp_path, monkeypatch):
    cpu_cgroups.require()
    monkeypatch.setattr(scaling, "MAX_STEPS", 1)
    monkeypatch.setattr(scaling, "FIRST_PER_CORE_S", 10_000)
    plan = BenchmarkPlan(
        directory=tmp_path,
        seconds=2.0,
        host_cores=0.5,
        frontends=(2,),
        reconnecting_peers=20,
        rivals={"eclair": replace(RIVALS["eclair"], warm_up_s=0.1)},
    )
    row = BENCHMARKS["hosts"].run(plan)["eclair 2"]
    assert row.get("error") is None
    for load in scaling.TITLES:
        assert row[load]["skipped"] == 0
        assert 0 < row[load]["backend_quota_share"] < 1.2
        assert 0 < row[load]["frontend_quota_share"] < 1.2
    assert row["flood"]["new_per_s"] > 0
    assert row["reconnects"]["missing"] == 0
    assert cpu_cgroups.groups_of() == []


async def test_an_eclair_cluster_comes_back_after_each_kind_of_kill():
    figures = await failover_eclair.run(RIVALS["eclair"], rounds=1)
    print(figures)
    frontend, backend = figures["frontend"], figures["backend"]
    assert (frontend["failed_rounds"], backend["failed_rounds"]) == (0, 0)
    assert 4 <= frontend["peers_served"] <= backend["peers_served"] == 8
    # a load can only lengthen these: nothing happens before the backend is started again
    assert min(backend["peers_back"]["median_s"], backend["paid"]["median_s"]) > 1.5
