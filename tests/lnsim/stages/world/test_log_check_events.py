"""The simulator fails a run by the names of log events: one that is renamed would no longer be checked."""

import re
from pathlib import Path

import node
from lnsim.stages.world.checks.log_check import OWN_FAULTS, PEER_FAULT


def test_the_node_logs_every_event_that_fails_a_run():
    source = "".join(path.read_text() for path in Path(node.__file__).parent.rglob("*.py"))
    logged = set(re.findall(r'log\.\w+\(\s*"(\w+)"', source))
    assert OWN_FAULTS | {PEER_FAULT} <= logged
