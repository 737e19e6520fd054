"""What happens while `lnsim` loads its modules, and which."""

import signal
import subprocess
import sys
from pathlib import Path

import pytest
import typer.main

from lnsim.commands import cli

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
        [sys.executable, "-c", "import sys; from lnsim.commands.cli import app; print(*sys.modules)"],
        capture_output=True,
        text=True,
        check=True,
    )
    assert not {"node.backend.backend", "lnsim.commands.world_run", "scipy"} & set(lnsim.stdout.split())


def test_help_needs_no_extra_and_loads_no_command() -> None:
    absent = ["pbk", "plotly", "psutil", "multiprocess", "numpy", "aiohttp", "lnsim.scenario"]
    code = f"import sys; sys.modules.update(dict.fromkeys({absent})); {RUN}"
    done = subprocess.run([sys.executable, "-c", code, "--help"], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    assert all(f" {name} " in done.stdout for name in cli.COMMANDS)


def test_each_summary_is_the_commands_own() -> None:
    commands = typer.main.get_command(cli.app).commands
    own = {name: " ".join(commands[name].help.split("\n\n")[0].split()) for name in cli.COMMANDS}
    assert {name: command.summary for name, command in cli.COMMANDS.items()} == own
