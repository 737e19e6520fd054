"""Each requirement of the BOLTs and bLIPs has a name in `docs/develop/requirements/`: the line that obeys it and the test that shows it
carry that name in a comment, or the table says why there is none.
"""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

ROOT = Path(__file__).parents[1]
TABLES = sorted((ROOT / "docs" / "develop" / "requirements").glob("b*.md"))
NAME = r"(?:bolt|blip)\d+\.[a-z]\w*\.[a-z]\w*"
ROW = re.compile(rf"^\| `({NAME})` \| (.+?) \|(.*?)\|$")
COMMENT = re.compile(r"(?:^|\s)# (.*)$", re.MULTILINE)
REASONS = ("not ours: ", "not testable: ", "type: ", "missing: ")
MIN_REASON_CHARS = 15  # after the colon: a word is no reason


class Requirement(NamedTuple):
    name: str
    text: str
    reason: str  # why no line or no test carries its name


def requirements(table: Path) -> Iterator[Requirement]:
    for line in table.read_text().splitlines():
        if line.startswith("| `"):
            row = ROW.match(line)
            assert row, f"{table.name}: no row of three columns that begins with a name: {line}"
            yield Requirement(*(column.strip() for column in row.groups()))


def named_in(*folders: str) -> dict[str, Path]:
    """Every name that a comment in these folders carries, and where."""
    found = {}
    for path in (path for folder in folders for path in sorted((ROOT / folder).rglob("*.py"))):
        text = path.read_text()
        if "bolt" in text or "blip" in text:
            names = re.findall(rf"\b{NAME}", "\n".join(COMMENT.findall(text)))
            found |= dict.fromkeys(names, path)
    return found


CODE, TESTS = named_in("node"), named_in("tests")


@pytest.mark.parametrize("table", TABLES, ids=lambda table: table.stem)
def test_every_requirement_has_its_line_and_its_test_or_a_reason(table):
    lacking = []
    for each in requirements(table):
        missing = [what for what, names in (("line", CODE), ("test", TESTS)) if each.name not in names]
        reason = next((each.reason.removeprefix(r) for r in REASONS if each.reason.startswith(r)), "")
        if missing and len(reason) < MIN_REASON_CHARS:
            lacking.append(f"{each.name} ({each.text}): no {' and no '.join(missing)}")
    assert not lacking, "\n".join(lacking)


def test_every_name_is_in_a_table_once():
    names = [each.name for table in TABLES for each in requirements(table)]
    assert len(names) == len(set(names)), sorted(name for name in set(names) if names.count(name) > 1)
    unknown = {name: str(path) for name, path in (CODE | TESTS).items() if name not in names}
    assert not unknown, unknown
