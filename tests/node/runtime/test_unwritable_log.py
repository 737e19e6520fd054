"""A log that cannot be written costs lines and nothing else."""

import json
import os
import subprocess
import sys

import pytest
import structlog

from node.config.model import LogConfig
from node.runtime import logs

LINES = 3_000  # of a kilobyte: more than a pipe and the queue hold
PROGRAM = f"""
import logging, os, sys
from node.inputs import log_sink
from node.runtime import logs
from node.config.model import LogConfig
logs.configure(LogConfig())
for number in range({LINES}):
    logs.get("test").error("force_closed", number=number, text="x" * 1000)
logging.getLogger("asyncio").warning("slow")
logs.announce(ready="test")
os.write(int(sys.argv[1]), b"went on")
if sys.stdin.readline():
    log_sink.EXIT_WAIT_S = 60
    logs.get("test").error("last")
"""


@pytest.fixture
def start():
    """Returns the process once it has logged everything."""
    processes = []

    def starting(redirect="", **streams):
        ours, theirs = os.pipe()
        command = ["sh", "-c", f'exec "$@" {redirect}', "sh", sys.executable, "-c", PROGRAM, str(theirs)]
        processes.append(subprocess.Popen(command, stdin=subprocess.PIPE, pass_fds=[theirs], **streams))
        os.close(theirs)
        with os.fdopen(ours, "rb") as said:
            assert said.read(7) == b"went on"
        return processes[-1]

    yield starting
    for process in processes:
        with process:
            process.kill()


@pytest.mark.parametrize("redirect", [">/dev/full 2>&1", ">&- 2>&-"])
def test_full_disk_or_closed_stream(start, redirect):
    process = start(redirect)
    process.communicate()
    assert process.returncode == 0


def test_reader_that_is_gone(start):
    reading, writing = os.pipe()
    os.close(reading)
    process = start(stdout=writing, stderr=writing)
    os.close(writing)
    process.communicate()
    assert process.returncode == 0


def test_reader_that_hangs_gets_whole_lines_in_order_and_the_count_of_the_rest(start):
    process = start(stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
    first = [process.stderr.readline() for _ in range(500)]
    process.stdin.write(b"go\n")
    process.stdin.close()
    *lines, last = (json.loads(line) for line in (*first, *process.stderr) if line != b"slow\n")
    assert [line["number"] for line in lines] == list(range(len(lines)))
    assert 0 < LINES - len(lines) <= last["lines_lost"] <= LINES - len(lines) + 1


def test_the_text_format_escapes_control_characters(capsys):
    with logs.for_a_while(LogConfig(format="text")):
        structlog.get_logger().warning("peer_warning", alias="\x1b[2J\x07")
    assert r"alias=\x1b[2J\x07" in capsys.readouterr().err
