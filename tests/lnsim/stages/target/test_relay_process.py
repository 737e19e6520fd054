"""A node that somebody else started is found by its port, and measured with its children."""

import os
import subprocess
import sys

import pytest

from lnsim.stages.target.target import RelayProcess
from node.errors import Refused

# It listens, and has a child spend a tenth of a second of CPU before it says so.
NODE = """
import socket, subprocess, sys
listener = socket.create_server(("127.0.0.1", 0))
spend = "import time\\nwhile time.process_time() < 0.3: pass"
subprocess.run([sys.executable, "-c", spend], check=True)
print(listener.getsockname()[1], flush=True)
sys.stdin.read()
"""


@pytest.fixture
def node():
    with subprocess.Popen(
        [sys.executable, "-c", NODE], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        yield process, int(process.stdout.readline())


def test_a_node_is_found_by_its_port_and_its_childrens_time_counts(node):
    process, port = node
    found = RelayProcess.of(f"127.0.0.1:{port}")
    assert found.cpu_s() >= 0.3
    assert found.name == RelayProcess.of("", [process.pid]).name
    process.stdin.close()
    process.wait()
    with pytest.raises(Refused, match="the node is gone"):
        found.cpu_s()


def test_a_missing_process_is_refused():
    with pytest.raises(Refused, match="name the node's processes by --pid"):
        RelayProcess.of("127.0.0.1:1")
    with pytest.raises(Refused, match="there is no such process"):
        RelayProcess.of("", [_dead()])
    assert RelayProcess.of("", [os.getpid()]).cpu_s() > 0


def _dead() -> int:
    with subprocess.Popen([sys.executable, "-c", ""]) as process:
        process.wait()
    return process.pid
