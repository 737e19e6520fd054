"""Repeats the unit tests beside a busy process on every core, until a run fails. Other arguments go to pytest."""

import argparse
import itertools
import os
import subprocess
import sys
from contextlib import ExitStack

# It also ends once its parent is gone.
LOAD = "import os\nparent = os.getppid()\nwhile os.getppid() == parent: sum(range(1_000_000))"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("--runs", type=int, help="stop after so many runs that pass; by default never")
    options, pytest_arguments = parser.parse_known_args()
    if options.runs is not None and options.runs < 1:
        parser.error(f"--runs: {options.runs} is too few; use 1 or more")
    command = [sys.executable, "-m", "tox", "run", "-q", "-e", "unit", "--", "-x", "-qq", *pytest_arguments]
    with ExitStack() as loads:
        for _ in range(os.cpu_count() or 1):
            load = loads.enter_context(subprocess.Popen([sys.executable, "-c", LOAD]))  # noqa: S603 - our own code
            loads.callback(load.kill)
        for run in itertools.islice(itertools.count(1), options.runs):
            status = subprocess.run(command, check=False).returncode  # noqa: S603 - the user's own arguments
            sys.stdout.write(f"run {run}: {'FAILED' if status else 'passed'}\n")
            sys.stdout.flush()
            if status:
                return status
    return 0


if __name__ == "__main__":
    sys.exit(main())
