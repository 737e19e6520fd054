"""`known_bugs.csv` lists other nodes' published bugs. Each row names tests that exist, or gives a reason."""

import csv
import re
from functools import cache
from pathlib import Path

TESTS = Path(__file__).parent
ROWS = list(csv.DictReader((TESTS / "known_bugs.csv").read_text().splitlines()))
EVIDENCE = {"hit": "tests", "run": "tests", "read": "reason", "absent": "reason", "open": "situation"}


@cache
def defined_in(path):
    file = TESTS / path
    return re.findall(r"def (test_\w+)", file.read_text()) if file.exists() else []


def test_every_named_test_and_source_file_exists():
    named = [each.split("::") for row in ROWS for each in row["tests"].split()]
    assert named
    assert [(path, name) for path, name in named if name not in defined_in(path)] == []
    paths = [path for row in ROWS for path in re.findall(r"[\w/]+\.py", row["reason"])]
    assert [path for path in paths if not (TESTS.parent / path).exists()] == []


def test_every_row_has_the_evidence_that_its_verdict_needs():
    for row in ROWS:
        assert all(
            row[column] for column in ("source", "reference", "situation", EVIDENCE[row["verdict"]])
        ), row
