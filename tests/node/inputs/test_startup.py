"""What `prepare_process` leaves out, and what still works after it."""

import subprocess
import sys

PROGRAM = """
import sys
from node.inputs.startup import prepare_process

prepare_process()
import structlog

def fail(secret):
    raise ValueError("no luck")

try:
    fail("hunter" + "2")
except ValueError:
    structlog.get_logger().exception("failed")
assert "rich" not in sys.modules

from rich.console import Console

Console().print("[bold]a table[/bold]")
"""


def test_logging_needs_no_rich_and_commands_can_still_import_it():
    printed = subprocess.check_output([sys.executable, "-c", PROGRAM], text=True)
    assert "ValueError: no luck" in printed
    assert "hunter2" not in printed
    assert printed.endswith("a table\n")
