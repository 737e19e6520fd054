"""Which tests `pytest --quick` runs: those that need no backend, chain, simulated world or other process.

That is read from a test file's imports, so a new file needs no marker and no line in a list. tests/conftest.py also
leaves out property tests, and those that use PostgreSQL.
"""

import re
from functools import cache
from pathlib import Path

SUPPORT = Path(__file__).parent
TESTS = SUPPORT.parent
SLOW = (
    "node.backend.backend",
    "node.standalone",
    "lnsim.chain",
    "lnsim.commands",
    "lnsim.process.process",
    "lnsim.stages",
    "subprocess",
)
IMPORT = re.compile(r"^\s*(?:from|import) ([\w.]+)", re.MULTILINE)


def is_quick(path: Path) -> bool:
    """Of a test file. The conftest.py of its folders count as its imports, but for the one of all tests."""
    folders = [folder for folder in path.parents if TESTS in folder.parents]
    waiting, seen = [path, *(folder / "conftest.py" for folder in folders)], set()
    while waiting:
        if (file := waiting.pop()) in seen or not file.exists():
            continue
        seen.add(file)
        for module in _imports(file):
            if any(f"{module}.".startswith(f"{slow}.") for slow in SLOW):
                return False
            waiting += [file.with_name(f"{module}.py"), SUPPORT / f"{module}.py"]
    return True


@cache
def _imports(path: Path) -> list[str]:
    return IMPORT.findall(path.read_text())
