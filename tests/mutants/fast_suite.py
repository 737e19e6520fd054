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
from collections.abc import Iterator
from contextlib import ExitStack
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
    with tempfile.TemporaryDirectory(prefix="mutants-") as directory:
        clone = Path(directory)
        subprocess.run(["git", "clone", "--quiet", ROOT, clone], check=True)
        for package in ("node", "lnsim"):
            compileall.compile_dir(
                clone / package, quiet=1, invalidation_mode=PycInvalidationMode.CHECKED_HASH
            )
        caught = 0
        for bug, test in failing_tests(bugs, clone):
            outcome = "MISSED" if test is None else "caught" if passes(clone, test) else "FALSE "
            caught += outcome == "caught"
            print(f"{outcome}  {bug.what}: {test or 'no test fails'}", flush=True)
    print(f"`make test` caught {caught} of {len(bugs)}.")


def failing_tests(bugs: list[Bug], clone: Path) -> Iterator[tuple[Bug, str | None]]:
    """Each mutant gets the seeds and the tests of its folder. Those that survive share one run of the other tests.

    Each then gets the tests that failed there, alone. So a mutant that hides another can only lower the count.
    """
    survivors = []
    for bug in bugs:
        folder = next(each for each in Path("tests/node", bug.file).parents if (ROOT / each).is_dir())
        if test := first_failure(bug, clone, SEED_TESTS[:2], [str(folder)], SEED_TESTS[2:]):
            yield bug, test
        else:
            survivors.append(bug)
    yield from failing_other_tests(survivors, clone)


def failing_other_tests(bugs: list[Bug], clone: Path) -> Iterator[tuple[Bug, str | None]]:
    if not bugs:
        return
    with ExitStack() as stack:
        for bug in bugs:
            stack.enter_context(applied(bug, clone))
        tests = failures(clone, *(f"--ignore={path}" for path in SOURCE_TESTS), "-m", "not exploration")
    for bug in bugs:
        yield bug, first_failure(bug, clone, tests) if tests else None


def first_failure(bug: Bug, clone: Path, *selections: list[str]) -> str | None:
    with applied(bug, clone):
        return next((test for selection in selections for test in failures(clone, "-x", *selection)), None)


def failures(clone: Path, *arguments: str) -> list[str]:
    argv = [sys.executable, "-m", "pytest", "-n0", "-qq", "--tb=no", "--fast", "--ram-disk", *arguments]
    run = subprocess.run(
        argv, env=environment_of(clone), cwd=clone, capture_output=True, text=True, check=False
    )
    tests = FAILED_TEST.findall(run.stdout)
    if not tests and run.returncode not in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED):
        raise SystemExit(
            f"pytest ended with status {run.returncode}:\n{run.stdout[-2000:]}{run.stderr[-2000:]}"
        )
    return tests


@cache
def passes(clone: Path, test: str) -> bool:
    return not failures(clone, test)


if __name__ == "__main__":
    main()
