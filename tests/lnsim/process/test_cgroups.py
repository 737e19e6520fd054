"""CPU limits: on this kernel where it allows them, and on files laid out like cgroups v1 and v2."""

import asyncio
import subprocess
import sys

import cpu_cgroups
import pytest

from lnsim.process.cgroups import CpuCgroup, ParentCgroup, Throttling, run_queue_s
from lnsim.process.waiting import wait_until
from node.errors import Refused

V1 = "37 36 0:33 {root} {place} rw,relatime shared:9 - cgroup cgroup rw,cpu,cpuacct"
CPUSET = "39 36 0:35 / /nowhere rw,relatime - cgroup cgroup rw,cpuset"
V2 = "46 36 0:42 {root} {place} rw,relatime - cgroup2 cgroup2 rw"


def found(tmp_path, own, mount, root="/"):
    place = str(tmp_path / "cgroup fs").replace(" ", "\\040")
    (tmp_path / "cgroup").write_text(own)
    (tmp_path / "mountinfo").write_text(f"{CPUSET}\n{mount.format(root=root, place=place)}\n")
    return ParentCgroup.find(tmp_path)


def test_v1_is_found_also_where_a_container_has_only_its_own_part(tmp_path):
    own = "3:cpuset:/\n1:cpu,cpuacct:/docker/abc/run\n0::/\n"
    assert found(tmp_path, own, V1) == ParentCgroup(tmp_path / "cgroup fs/docker/abc/run", 1)
    assert found(tmp_path, own, V1, "/docker/abc") == ParentCgroup(tmp_path / "cgroup fs/run", 1)
    with pytest.raises(Refused, match="no cgroup file system with the CPU controller is mounted"):
        found(tmp_path, own, V1, "/docker/other")


def test_v2_needs_the_cpu_controller(tmp_path):
    (own := tmp_path / "cgroup fs/run.scope").mkdir(parents=True)
    (own / "cgroup.controllers").write_text("cpuset memory pids\n")
    with pytest.raises(Refused, match=r"run\.scope was not given the CPU controller.*Delegate=yes"):
        found(tmp_path, "0::/run.scope\n", V2)
    (own / "cgroup.controllers").write_text("cpu memory pids\n")
    assert found(tmp_path, "0::/run.scope\n", V2) == ParentCgroup(own, 2)


def test_a_system_without_cgroups_is_refused(tmp_path):
    with pytest.raises(Refused, match="need Linux with cgroups"):
        ParentCgroup.find(tmp_path)


def test_a_group_that_cannot_be_made_is_refused(tmp_path):
    with pytest.raises(Refused, match=r"cannot limit a process to 0\.2 cores in .*gone: No such file"):
        CpuCgroup(ParentCgroup(tmp_path / "gone", 1), "f1", 0.2, 0.01).create()


def test_a_group_of_v2_is_threaded_and_has_the_quota(tmp_path):
    group = CpuCgroup(ParentCgroup(tmp_path, 2), "f1", 0.2, 0.01)
    group.create()
    assert {path.name: path.read_text() for path in group.path.iterdir()} == {
        "cgroup.type": "threaded",
        "cpu.max": "2000 10000",
    }
    assert (tmp_path / "cgroup.subtree_control").read_text() == "+cpu"
    (group.path / "cpu.stat").write_text(
        "usage_usec 9\nnr_periods 8\nnr_throttled 7\nthrottled_usec 1500000\n"
    )
    assert group.throttling() == Throttling(7, 1.5)
    for path in group.path.iterdir():
        path.unlink()
    assert group.remove()
    assert (tmp_path / "cgroup.subtree_control").read_text() == "-cpu"


def test_only_the_groups_of_dead_runs_are_removed(tmp_path):
    parent = ParentCgroup(tmp_path, 1)
    living = CpuCgroup(parent, "f1", 0.2, 0.01).path
    for path in (living, tmp_path / "lnsim-99999999-1-f1", tmp_path / "lnsim-of-somebody-else"):
        path.mkdir()
    parent.remove_abandoned()
    assert set(tmp_path.iterdir()) == {living, tmp_path / "lnsim-of-somebody-else"}


async def test_a_busy_process_is_throttled_and_outlives_its_group():
    group = CpuCgroup(cpu_cgroups.require(), "busy", 0.1, 0.01)
    group.create()
    busy = await asyncio.create_subprocess_exec(
        sys.executable, "-S", "-c", "while True: pass", stdin=subprocess.DEVNULL
    )
    try:
        group.add(busy.pid)

        async def is_throttled():
            return group.throttling().periods > 2 and run_queue_s(busy.pid) > 0

        await wait_until(is_throttled, 60, "throttling")
        assert group.remove()
        assert busy.returncode is None
    finally:
        busy.kill()
        await busy.wait()
        group.remove()
