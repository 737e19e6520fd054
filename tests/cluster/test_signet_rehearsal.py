"""The signet guide on real programs: peers by DNS, a graph of 5,000 channels, and an outage of 15 minutes."""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

HERE = Path(__file__).parent
PROGRAMS = ("bitcoind", "bitcoin-cli", "lnd", "lightningd", "lightning-cli", "unshare", "ip")

pytestmark = [
    pytest.mark.neighbours,
    pytest.mark.idle,
    pytest.mark.timeout(3_600),
    pytest.mark.skipif(
        os.getuid() != 0 or not all(map(shutil.which, PROGRAMS)),
        reason=f"needs root, and {', '.join(PROGRAMS)}",
    ),
]


def test_a_new_node_finds_peers_and_its_graph_equals_lnds_after_an_outage():
    """Its own network namespace reaches nothing, and its own process namespace leaves nothing running."""
    namespaces = ("unshare", "--net", "--pid", "--mount-proc", "--kill-child")
    environment = os.environ | {"PYTHONPATH": str(HERE.parent / "support")}
    with tempfile.TemporaryDirectory() as directory:  # a short path, for Unix sockets
        script = (sys.executable, HERE / "signet_rehearsal.py", directory)
        done = subprocess.run(
            [*namespaces, "sh", "-ec", 'ip link set lo up; "$@"', "sh", *script], env=environment, check=False
        )
        logs = "".join(f"\n{log.name}: {log.read_text()[-2_000:]}" for log in Path(directory).glob("*.log"))
    assert done.returncode == 0, logs
