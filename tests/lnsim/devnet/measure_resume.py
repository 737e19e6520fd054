"""How long a kept network of five takes to resume, and its memory: `python tests/lnsim/devnet/measure_resume.py`.

It fails if a resume takes longer than the goal. See docs/benchmarks.md.
"""

import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import psutil

from lnsim.devnet.directory import NetworkDirectory
from lnsim.devnet.process_tree import kill_sessions, members
from lnsim.process.process import command

GOAL_S = 5.0
TOPOLOGY = "topology: {peers: {peer: {count: 4, channels: {}}}}"
ENDS = ("down", "kill", "down", "kill")


def lnsim(line: str, directory: Path) -> tuple[float, str]:
    """Its time by the clock, and what it has printed."""
    began_s = time.monotonic()
    argv = [*command("lnsim"), *line.split(), "--dir", "net"]
    done = subprocess.run(argv, cwd=directory, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(f"lnsim {line}: {done.stderr}")
    return time.monotonic() - began_s, done.stdout


def kill(network: NetworkDirectory) -> None:
    running = network.read_running()
    os.kill(running.pid, signal.SIGKILL)
    kill_sessions(running.sessions, network.path)


def cpu_s(network: NetworkDirectory) -> float:
    """Of all its processes so far."""
    running = network.read_running()
    processes = [psutil.Process(running.pid), *members(running.sessions, network.path)]
    return sum(sum(process.cpu_times()[:2]) for process in processes)


def measure(directory: Path) -> list[float]:
    (directory / "five.yaml").write_text(TOPOLOGY)
    first_s, _ = lnsim("up five.yaml --detach", directory)
    print(f"first start: {first_s:.1f} s")
    network, resumes_s = NetworkDirectory(directory / "net"), []
    try:
        lnsim("net run payments payers=peer payees=peer,hub rate_per_s=50 count=100 --wait", directory)
        for end in ENDS:
            if end == "kill":
                kill(network)
            else:
                lnsim("net down", directory)
            resume_s, _ = lnsim("up --detach", directory)
            resumes_s.append(resume_s)
            used_s = cpu_s(network)
            status = json.loads(lnsim("net status --json", directory)[1])
            assert [channel["state"] for channel in status["channels"]] == ["usable"] * 4, status
            lnsim("net pay peer1 peer4 1k", directory)
            print(f"resume after {end}: {resume_s:.1f} s, {used_s:.1f} s of CPU, {status['memory_mb']} MB")
        for action in ("save", "restore"):
            print(f"snapshot {action}: {lnsim(f'net snapshot {action} one', directory)[0]:.1f} s")
    finally:
        lnsim("net down", directory)
    return resumes_s


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as _place:
        _worst_s = max(measure(Path(_place)))
    print(f"slowest resume: {_worst_s:.1f} s, of {GOAL_S:g} s allowed; load average {os.getloadavg()[0]:.1f}")
    sys.exit(_worst_s > GOAL_S)
