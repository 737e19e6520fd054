"""The watchdog, against a socket like systemd's."""

import asyncio
import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from node.runtime.watchdog import feed_watchdog


@pytest.fixture(params=["path", "abstract"])
def systemd(request, tmp_path_factory):
    """The socket, and its name in NOTIFY_SOCKET."""
    path = str(tmp_path_factory.mktemp("sd") / "notify")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(path if request.param == "path" else f"\0{path}")
        listener.settimeout(60)
        yield listener, path if request.param == "path" else f"@{path}"


def test_a_frontend_without_a_backend_has_started_and_keeps_pinging(systemd, tmp_path):
    listener, name = systemd
    settings = {"NOTIFY_SOCKET": name, "WATCHDOG_USEC": "40000", "LNNODE_BACKEND": f"unix:{tmp_path}/none"}
    argv = [Path(sys.executable).with_name("lnnode"), "frontend"]
    with subprocess.Popen(argv, env=os.environ | settings, stderr=subprocess.DEVNULL) as process:
        try:
            assert [listener.recv(64) for _ in range(4)] == [b"READY=1", *[b"WATCHDOG=1"] * 3]
        finally:
            process.terminate()
    assert process.returncode == 0


@pytest.mark.parametrize("rest", [{}, {"WATCHDOG_USEC": "0"}, {"WATCHDOG_USEC": "1000", "WATCHDOG_PID": "1"}])
async def test_no_pings_unless_they_are_asked_of_this_process(systemd, rest):
    listener, name = systemd
    await asyncio.wait_for(feed_watchdog({"NOTIFY_SOCKET": name, **rest}), 10)
    assert listener.recv(64) == b"READY=1"
    listener.setblocking(False)
    with pytest.raises(BlockingIOError):
        listener.recv(64)
