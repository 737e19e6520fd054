"""The examples run as a user runs them, from an empty directory, and leave nothing behind."""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import psutil
import pytest

ROOT = Path(__file__).parents[2]
PYTEST = ("-m", "pytest", "-p", "lnsim.pytest_plugin", "-p", "no:cacheprovider", "-W", "error")
EXAMPLES = {
    "receive_payment.py": ((), "received 21000 msat for a cup of tea\n"),
    "run_scenario.py": ((), "5 a second: "),
    "test_shop.py": (PYTEST, "1 passed"),
    "test_lnd_shop.py": ((*PYTEST, "-p", "xdist.plugin", "-n", "2"), "2 passed"),
}


def test_every_example_is_run():
    assert {path.name for path in (ROOT / "examples").glob("*.py")} == set(EXAMPLES)


@pytest.mark.e2e
@pytest.mark.parametrize("name", EXAMPLES)
def test_an_example_runs(name, tmp_path):
    options, says = EXAMPLES[name]
    shutil.copy(ROOT / "examples" / name, tmp_path)
    with tempfile.TemporaryDirectory() as temporary:  # short enough for the sockets
        environment = os.environ | {
            "PYTHONPATH": str(ROOT),
            "PYTHONDONTWRITEBYTECODE": "1",  # -B does not reach xdist's workers
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
            "PYTEST_ADDOPTS": "",  # `make test` sets -qq, which hides the counts
            "TMPDIR": temporary,
            "LNNODE_DATA_DIR": str(tmp_path / "the user's own node"),
        }
        command = [sys.executable, "-B", *options, name]
        done = subprocess.run(
            command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
        )
        assert (done.returncode, done.stderr) == (0, ""), done.stdout
        assert says in done.stdout
        left = [
            each for each in Path(temporary).iterdir() if not each.name.startswith("pytest-of-")
        ]  # xdist's
        assert [*left, *tmp_path.iterdir()] == [tmp_path / name]
        alive = psutil.process_iter(["environ"])
        assert [each for each in alive if (each.info["environ"] or {}).get("TMPDIR") == temporary] == []
