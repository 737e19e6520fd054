"""What `lnsim explore` would miss: bugs are planted in copies of the node, one at a time, and hunted with random faults.

`python tests/mutants/plant.py` writes a line for each as it is known, and in the end a table. See docs/develop/mutation-testing.md.
"""

import argparse
import compileall
import json
import os
import runpy
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import contextmanager
from pathlib import Path
from py_compile import PycInvalidationMode
from queue import SimpleQueue
from typing import Any, NamedTuple

import pytest
from bugs import BUGS, Bug
from reverts import REVERTS
from unseen import UNSEEN, UNSEEN_FUNDINGS

ROOT = Path(__file__).parents[2]
HUNT = Path(__file__).with_name("hunt.py")

COPIED = ("node", "lnsim", "lndapi", "tor", "tests")
ALL = (*BUGS, *REVERTS, *UNSEEN, *UNSEEN_FUNDINGS)
SEEDS = 200
MAX_BUG_S = 3_600.0  # for all seeds of one bug
WANTED_SHARE = 0.9
MAX_WORDS = 140  # of a complaint, in the table


class Outcome(NamedTuple):
    bug: Bug
    found: dict[str, Any]  # of hunt.py
    is_real: bool  # without the bug the same seed holds

    @property
    def is_caught(self) -> bool:
        return self.found["seed"] is not None and self.is_real

    @property
    def fails_its_test(self) -> bool:
        return bool(self.found.get("fails_its_test"))


def main() -> int:
    asked = argparse.ArgumentParser(description=__doc__)
    asked.add_argument("words", nargs="*", help="only bugs that have one of these in their names or files")
    asked.add_argument("--seeds", type=int, default=SEEDS, help="at most, for each")
    asked.add_argument("--first", type=int, default=0, help="the first seed")
    asked.add_argument(
        "--tries", type=int, default=None, help="only so many of these seeds, the likeliest first"
    )
    asked.add_argument("--jobs", type=int, default=os.cpu_count() or 1, help="bugs at a time")
    asked.add_argument("--table", type=Path, default=None, help="write the results there, in Markdown")
    asked.add_argument("--plain", action="store_true", help="seeds in plain order, whatever a mutant needs")
    asked.add_argument("--root", type=Path, default=ROOT, help="the checkout whose node and simulator run")
    sets = asked.add_mutually_exclusive_group()
    sets.add_argument(
        "--file", dest="chosen", type=bugs_in, metavar="PATH", help="only the BUGS of this Python file"
    )
    for flag, chosen, text in (
        ("--reverts", REVERTS, "only the reverted fixes of reverts.py"),
        ("--unseen", UNSEEN, "only the first ten mutants of unseen.py"),
        ("--fundings", UNSEEN_FUNDINGS, "only those of splicing, dual funding and zero-fee commitments"),
    ):
        sets.add_argument(flag, dest="chosen", action="store_const", const=chosen, help=text)
    options = asked.parse_args()
    bugs = list(options.chosen or (ALL if options.words else BUGS))
    if options.words:
        bugs = [bug for bug in bugs if any(word in bug.what + bug.file for word in options.words)]
    seeds = [str(seed) for seed in range(options.first, options.first + options.seeds)]
    with tempfile.TemporaryDirectory(prefix="mutants-") as place:
        outcomes = []
        for outcome in _hunted(bugs, seeds, options, Path(place)):
            outcomes.append(outcome)
            if options.table is not None:  # as far as it is: all of them take half an hour
                options.table.write_text(table(outcomes, options.seeds))
    caught = sum(outcome.is_caught for outcome in outcomes)
    print(_summary(outcomes, options.seeds))
    print(_cost(outcomes))
    is_whole = all(outcome.is_caught or outcome.fails_its_test for outcome in outcomes)
    return 0 if is_whole and caught >= WANTED_SHARE * len(outcomes) else 1


def bugs_in(path: str) -> list[Bug]:
    if not (bugs := Path(path).is_file() and runpy.run_path(path).get("BUGS")):
        raise argparse.ArgumentTypeError(f"{path}: name a Python file with `BUGS = (Bug(...), ...)`")
    return list(bugs)


def _hunted(bugs: list[Bug], seeds: list[str], options: argparse.Namespace, place: Path) -> Iterator[Outcome]:
    """Each job has a copy of its own, in which one bug after the other is planted."""
    tries, jobs, root = options.tries or len(seeds), options.jobs, options.root
    copies: SimpleQueue[Path] = SimpleQueue()
    for job in range(jobs):
        copies.put(copy := place / str(job))
        for package in COPIED:
            shutil.copytree(
                root / package, copy / package, ignore=shutil.ignore_patterns("__pycache__", "node_modules")
            )
        shutil.copy(root / "pyproject.toml", copy)
        for package in ("node", "lnsim"):
            compileall.compile_dir(
                copy / package, quiet=1, invalidation_mode=PycInvalidationMode.CHECKED_HASH
            )

    holds: dict[int, bool] = {}  # seeds without any bug

    def hunted(bug: Bug) -> Outcome:
        copy = copies.get()
        try:
            order = "plain" if options.plain else bug.needs or ("chain" if bug.is_on_chain else "other")
            found, held = _with(bug, copy, [order, str(tries), *seeds]), True
            if (seed := found["seed"]) is not None:
                held = holds[seed] = (
                    holds[seed] if seed in holds else _run(copy, ["other", "1", str(seed)])["seed"] is None
                )
        finally:
            copies.put(copy)
        outcome = Outcome(bug, found, held)
        print(_line(outcome), flush=True)
        return outcome

    with ThreadPoolExecutor(jobs) as pool:
        for done in as_completed([pool.submit(hunted, bug) for bug in bugs]):
            yield done.result()


@contextmanager
def applied(bug: Bug, copy: Path) -> Iterator[None]:
    planted = bug.planted(copy / "node")
    originals = {path: path.read_text() for path in planted}
    for path, text in planted.items():
        path.write_text(text)
    try:
        yield
    finally:
        for path, text in originals.items():
            path.write_text(text)


def _with(bug: Bug, copy: Path, arguments: list[str]) -> dict[str, Any]:
    with applied(bug, copy):
        found = _run(copy, arguments)
        fails = found["seed"] is None and bug.test and _test(copy, bug) == pytest.ExitCode.TESTS_FAILED
    return {**found, "fails_its_test": fails and _test(copy, bug) == pytest.ExitCode.OK}


def _test(copy: Path, bug: Bug) -> int:
    argv = [sys.executable, "-m", "pytest", "-n", "0", bug.test]
    return subprocess.run(
        argv, env=environment_of(copy), cwd=copy, capture_output=True, check=False
    ).returncode


def environment_of(copy: Path) -> dict[str, str]:
    """The copy keeps its first bytecode, which is checked by hash: a file may change twice within a second."""
    return {**os.environ, "PYTHONPATH": str(copy), "PYTHONDONTWRITEBYTECODE": "1"}


def _run(copy: Path, arguments: list[str]) -> dict[str, Any]:
    try:
        ended = subprocess.run(
            [sys.executable, str(HUNT), *arguments],
            env=environment_of(copy),
            cwd=copy,
            capture_output=True,
            text=True,
            timeout=MAX_BUG_S,
            check=True,
        )
    except subprocess.TimeoutExpired:
        return {"seed": None, "tried": int(arguments[1]), "seconds": MAX_BUG_S}
    except subprocess.CalledProcessError as failed:
        raise SystemExit(f"{' '.join(arguments[:3])} ...: {failed.stderr[-2000:]}") from failed
    found: dict[str, Any] = json.loads(ended.stdout.splitlines()[-1])
    return found


def _line(outcome: Outcome) -> str:
    found = outcome.found
    if found["seed"] is None:
        kind = "tested" if outcome.fails_its_test else "MISSED"
        return f"{kind}  {outcome.bug.what} ({found['tried']} seeds, {found['seconds']:.1f} CPU s)"
    kind = "caught" if outcome.is_real else "FALSE "
    told = f"seed {found['seed']}, {found['seconds']:.1f} CPU s"
    return f"{kind}  {outcome.bug.what} ({told}): {found['complaints'][0]}"


def _summary(outcomes: list[Outcome], seeds: int) -> str:
    caught, tested = sum(each.is_caught for each in outcomes), sum(each.fails_its_test for each in outcomes)
    escaped = len(outcomes) - caught - tested
    return f"Of {len(outcomes)} bugs `explore` caught {caught} within {seeds} seeds, unit tests {tested} more, and {escaped} escaped."


def _cost(outcomes: list[Outcome]) -> str:
    """Without imports, and without the runs that confirm a catch. A miss counts with all its seeds."""
    total_s, caught = (
        sum(each.found["seconds"] for each in outcomes),
        sum(each.is_caught for each in outcomes),
    )
    per_catch = f", {total_s / caught:.1f} for each catch" if caught else ""
    return f"{total_s:.1f} CPU s in all, misses included{per_catch}."


def table(outcomes: list[Outcome], seeds: int) -> str:
    lines = [
        _summary(outcomes, seeds),
        "",
        "| bug | in `node/` | seed | after | faults of that seed | what was noticed first |",
        "|---|---|---|---|---|---|",
    ]
    for bug, found, is_real in sorted(
        outcomes, key=lambda outcome: (not outcome.is_caught, (*ALL, outcome.bug).index(outcome.bug))
    ):
        if found["seed"] is None:
            by = f"`{bug.test.rpartition(':')[2]}` fails" if found["fails_its_test"] else "nothing"
            lines.append(f"| {bug.what} | {bug.file} | none of {found['tried']} | | | {by} |")
            continue
        told = (
            found["complaints"][0].replace("|", "/")[:MAX_WORDS]
            if is_real
            else "this seed fails without it, too"
        )
        after, faults = f"{found['seconds']:.0f} s, try {found['tried']}", ", ".join(found["faults"])
        lines.append(f"| {bug.what} | {bug.file} | {found['seed']} | {after} | {faults} | {told} |")
    return "\n".join(lines) + "\n"


if __name__ == "__main__":
    sys.exit(main())
