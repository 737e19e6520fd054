"""What happens while `lnsim` loads its modules, and which."""

import signal
import subprocess
import sys
from pathlib import Path

import pytest

STOPPED = "lnsim: stopped before the first payment\n"
RUN = "import sys; from lnsim.commands.entry import main; sys.argv[0] = 'lnsim'; main()"
# `signal.pause` would miss a Ctrl-C that comes just before it
SLOW_IMPORT = "import signal\nprint('loading', flush=True)\nwhile True:\n    signal.sigtimedwait([], 0.1)\n"


@pytest.mark.parametrize(
    ("arguments", "told"), [(["demo", "--for", "5s"], STOPPED), (["demo", "kill"], ""), (["chain"], "")]
)
def test_ctrl_c_while_it_loads(arguments: list[str], told: str, tmp_path: Path) -> None:
    """The longest import is replaced by one that waits for it."""
    (tmp_path / "typer.py").write_text(SLOW_IMPORT)
    path = f"import sys; sys.path.insert(0, {str(tmp_path)!r}); {RUN}"
    lnsim = subprocess.Popen(
        [sys.executable, "-c", path, *arguments], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    )
    assert lnsim.stdout is not None
    assert lnsim.stdout.readline() == "loading\n"
    lnsim.send_signal(signal.SIGINT)
    _, error = lnsim.communicate(timeout=30)
    assert (lnsim.returncode, error) == (130, told)


def test_no_command_waits_for_the_modules_of_a_whole_node() -> None:
    """They are half of all the work that a command is: `lnsim demo kill` should kill now."""
    lnsim = subprocess.run(
        [sys.executable, "-c", "import sys, lnsim.commands.cli; print(*sys.modules)"],
        capture_output=True,
        text=True,
        check=True,
    )
    assert not {"node.backend.backend", "lnsim.commands.world_run", "scipy"} & set(lnsim.stdout.split())
