"""The entry point of `lnsim`. It reports a missing extra in one sentence, and can be interrupted early."""

import os
import signal
import sys
from typing import Any

BAD_USAGE = 2
INTERRUPTED = 130
OTHER_DEMO_COMMANDS = {"kill", "address", "fund", "--help"}


def main() -> None:
    """Entry point."""
    try:
        _main()
    except ModuleNotFoundError as error:  # a command may import more once it runs
        from node.runtime.extras import install_line  # noqa: PLC0415 - start-up time

        _say(install_line(error))
        sys.exit(BAD_USAGE)


def _main() -> None:
    heard = signal.getsignal(signal.SIGINT) is signal.default_int_handler  # not where it is to be ignored
    if heard:
        signal.signal(signal.SIGINT, _leave_at_once)
    from node.inputs.startup import prepare_process  # noqa: PLC0415 - Ctrl-C is handled by now

    prepare_process()
    from lnsim.commands.cli import load  # noqa: PLC0415 - the import may fail, and takes its time
    from lnsim.commands.cli import main as run  # noqa: PLC0415 - likewise

    app = load()
    if heard:  # a demo listens itself once it has something to clean up
        signal.signal(signal.SIGINT, _leave if _runs_demo() else signal.default_int_handler)
    run(app)


def _leave(_number: int, _frame: Any) -> None:
    _say_stopped()
    sys.exit(INTERRUPTED)


def _leave_at_once(_number: int, _frame: Any) -> None:
    """While modules load there is nothing to clean up, and an exception could be swallowed by what is loading."""
    _say_stopped()
    os._exit(INTERRUPTED)


def _say_stopped() -> None:
    if _runs_demo():
        _say("stopped before the first payment")


def _runs_demo() -> bool:
    return sys.argv[1:2] == ["demo"] and not OTHER_DEMO_COMMANDS.intersection(sys.argv)


def _say(text: str) -> None:
    print(f"lnsim: {text}", file=sys.stderr, flush=True)  # noqa: T201 - a command's answer
