"""The entry point of `lntor`. If its extra is missing, it says what to install."""

import shlex
import sys

from node.inputs.startup import prepare_process

MISSING_EXTRA = 2


def main() -> None:
    """Entry point."""
    prepare_process()
    try:
        from tor.cli import main as run  # noqa: PLC0415 - the import is what may fail
    except ModuleNotFoundError as error:
        if (error.name or "").partition(".")[0] != "stem":
            raise
        python = shlex.quote(sys.executable)
        sys.stderr.write(f"lntor: stem is missing; run: {python} -m pip install 'lnsim[tor]'\n")
        sys.exit(MISSING_EXTRA)
    run()
