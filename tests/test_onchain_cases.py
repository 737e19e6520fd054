"""The table of how a channel may end names tests that are there."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[1]
ROW = re.compile(r"^\| (\d+) \|.*\| `(test_\w+)` \|$", re.MULTILINE)


def test_every_case_has_its_test():
    cases = ROW.findall((ROOT / "docs" / "develop" / "onchain-cases.md").read_text())
    assert [int(number) for number, _ in cases] == list(range(1, len(cases) + 1))
    written = "\n".join(path.read_text() for path in (ROOT / "tests" / "node").rglob("test_*.py"))
    assert not [name for _, name in cases if f"def {name}(" not in written]
