"""Counts the mutants of bugs.py that the tests of `make test` catch: `python tests/mutants/fast_suite.py`.

Lint and types are left out, and so are the tests that read the source, since they would catch the edit and not the bug.
"""

import argparse
import compileall
import re
import runpy
import subprocess
import sys
import tempfile
from functools import cache
from pathlib import Path
from py_compile import PycInvalidationMode

import pytest
from bugs import BUGS, Bug
from plant import ROOT, applied, environment_of

FAST_TESTS = runpy.run_path(str(ROOT / "tests/support/suites.py"))["FAST_TESTS"]
SEED_TESTS = [test for test in FAST_TESTS if "test_world_seeds" in test]
SOURCE_TESTS = ("tests/mutants", "tests/docs", "tests/test_tidy.py")
FAILED_TEST = re.compile(r"^(?:FAILED|ERROR) (tests/[^\s\[]+(?:\[.*?\](?= - |$))?)", re.MULTILINE)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("words", nargs="*", help="only mutants with one of these in their names or files")
    words = parser.parse_args().words or [""]
    bugs = [bug for bug in BUGS if any(word in bug.what + bug.file for word in words)]
    caught = 0
    with tempfile.TemporaryDirectory(prefix="mutants-") as directory:
        clone = Path(directory)
        subprocess.run(["git", "clone", "--quiet", ROOT, clone], check=True)
        for package in ("node", "lnsim"):
            compileall.compile_dir(
                clone / package, quiet=1, invalidation_mode=PycInvalidationMode.CHECKED_HASH
            )
        for bug in bugs:
            with applied(bug, clone):
                test = next(filter(None, (first_failure(clone, *step) for step in steps(bug))), None)
            outcome = "MISSED" if test is None else "caught" if passes(clone, test) else "FALSE "
            caught += outcome == "caught"
            print(f"{outcome}  {bug.what}: {test or 'no test fails'}", flush=True)
    print(f"`make test` caught {caught} of {len(bugs)}.")


def steps(bug: Bug) -> list[list[str]]:
    """Arguments for pytest that together select the whole suite, the likeliest tests first."""
    folder = next(each for each in Path("tests/node", bug.file).parents if (ROOT / each).is_dir())
    others = [*(f"--ignore={path}" for path in (folder, *SOURCE_TESTS)), "-m", "not exploration"]
    return [SEED_TESTS[:2], [str(folder)], SEED_TESTS[2:], others]


def first_failure(clone: Path, *arguments: str) -> str | None:
    argv = [sys.executable, "-m", "pytest", "-n0", "-qqx", "--tb=no", "--fast", "--ram-disk", *arguments]
    run = subprocess.run(
        argv, env=environment_of(clone), cwd=clone, capture_output=True, text=True, check=False
    )
    if run.returncode in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED):
        return None
    if failed := FAILED_TEST.search(run.stdout):
        return failed[1]
    raise SystemExit(f"pytest ended with status {run.returncode}:\n{run.stdout[-2000:]}{run.stderr[-2000:]}")


@cache
def passes(clone: Path, test: str) -> bool:
    return first_failure(clone, test) is None


if __name__ == "__main__":
    main()
