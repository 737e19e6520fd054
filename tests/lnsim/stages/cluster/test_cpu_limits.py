"""A scenario's small hosts: their limits, their metrics, and the warnings about them."""

import asyncio
import signal
from pathlib import Path

import cpu_cgroups
import msgspec
import pytest

from lnsim.process.cgroups import Throttling
from lnsim.process.process import Supervisor, command
from lnsim.run.caveats import caveats
from lnsim.scenario.load import load
from lnsim.scenario.model import ClusterSpec, HostsSpec, Scenario, Topology
from lnsim.stages.cluster.cpu_limits import CpuLimits, CpuReading, QuotaUse, quota_use
from lnsim.stages.target import target
from node.errors import Refused

SCENARIO = """# Small hosts.
duration_s: 600
modes: [cluster]
topology:
  cluster: {frontends: 1, hosts: {backend_cores: 0.5, frontend_cores: 0.2, link_delay_s: 0.05}}
expect:
  - f1.link_delay_ms.max < 100
  - backend.quota_share.mean > 0
"""


def scenario(tmp_path, old="", new=""):
    (path := tmp_path / "small.yaml").write_text(SCENARIO.replace(old, new))
    return load(path)


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("modes: [cluster]", "", "world mode has no processes to limit"),
        ("0.2", "0.03", r"frontend_cores.*minimum of 1 ms.*set period_s to 0\.034"),
        ("0.2", "0", "frontend_cores"),
        ("backend_cores: 0.5, ", "", r"backend\.quota_share\.mean"),
    ],
)
def test_limits_that_cannot_hold_are_refused(tmp_path, old, new, message):
    with pytest.raises(Refused, match=message):
        scenario(tmp_path, old, new)


def test_a_target_cannot_be_limited(tmp_path):
    with pytest.raises(
        Refused, match=r"topology\.cluster\.hosts: lnsim limits only processes that it starts"
    ):
        target.check(scenario(tmp_path), has_chain=True)


@pytest.mark.parametrize(
    ("used_s", "queued_s", "throttling", "use"),
    [
        (0.5, 1.5, Throttling(200, 1.5), QuotaUse(1.0, 1.0, 0.0)),
        (0.5, 1.5, Throttling(190, 0.5), QuotaUse(1.0, 0.95, 0.0)),
        (0.25, 1.5, Throttling(20, 0.25), QuotaUse(0.5, 0.1, 0.5)),
        (0.125, 0.5, Throttling(50, 0.5), QuotaUse(0.25, 0.25, 0.0)),
    ],
    ids=["at its limit", "delayed, but it got its quota", "starved", "idle between bursts"],
)
def test_only_quota_that_the_machine_withheld_counts_as_starved(used_s, queued_s, throttling, use):
    before, after = (
        CpuReading(1.0, 7, 0.0, 0.0, Throttling()),
        CpuReading(3.0, 7, used_s, queued_s, throttling),
    )
    found = quota_use(before, after, 0.25, 0.01)
    assert msgspec.structs.astuple(found) == pytest.approx(msgspec.structs.astuple(use))


def test_a_run_warns_of_a_busy_machine_and_of_a_process_at_its_limit(tmp_path):
    metrics = {
        "f1.starved_share.mean": 0.3,
        "backend.starved_share.mean": 0.01,
        "backend.throttled_share.mean": 0.99,
    }
    limited, starved = caveats(scenario(tmp_path), metrics, {})
    assert limited.startswith("backend was at its limit of 0.5 cores")
    assert starved.startswith("f1 lost up to 30% of its 0.2 cores waiting for this busy machine")


def test_a_standalone_node_warns_of_the_fields_that_do_not_apply():
    cluster = ClusterSpec(frontends=0, hosts=HostsSpec(link_delay_s=0.01))
    (warning,) = caveats(Scenario(duration_s=1, topology=Topology(cluster=cluster)), {}, {})
    assert "link_delay_s had no effect" in warning


async def test_a_restarted_process_is_limited_again(tmp_path):
    cpu_cgroups.require()
    complaints = []
    limits = CpuLimits(ClusterSpec(frontends=1, hosts=HostsSpec(frontend_cores=0.5)), complaints.append)
    supervisor = Supervisor(tmp_path, lambda *_: None)
    try:
        child = await supervisor.start("f1", ["sh", "-c", "echo {}; exec cat"], restart=True)
        limits.apply(supervisor.children)
        before = limits.read()
        await supervisor.restart("f1")
        assert "-f1\n" in await asyncio.to_thread(Path(f"/proc/{child.pid}/cgroup").read_text)
        assert limits.between(before, limits.read()) == {}
    finally:
        limits.lift()
        await supervisor.stop()
    assert (limits.lift(), complaints, cpu_cgroups.groups_of()) == ([], [], [])


@pytest.mark.e2e
async def test_a_run_is_limited_and_delayed_and_ctrl_c_removes_its_cgroups(tmp_path):
    cpu_cgroups.require()
    (path := tmp_path / "small.yaml").write_text(SCENARIO)
    run = await asyncio.create_subprocess_exec(
        *command("lnsim"),
        *("run", str(path), "--report", str(tmp_path / "report")),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    try:
        async for line in run.stdout:  # a round trip on the link takes two delays
            if b"can't hold any more: f1.link_delay_ms.max" in line:
                break
        assert cpu_cgroups.groups_of(run.pid) == ["backend", "f1"]
    finally:
        run.send_signal(signal.SIGINT)
        await run.communicate()
    assert cpu_cgroups.groups_of(run.pid) == []
    metrics = msgspec.json.decode((tmp_path / "report/result.json").read_bytes())["metrics"]
    assert metrics["backend.quota_share.mean"] > 0
