"""What reaches an operator without a checkout: the wheel that the image builds, and commands without their extras."""

import re
import shutil
import subprocess
import sys
import tomllib
import zipfile
from pathlib import Path

import pytest

from node.install.templating import TEMPLATES

ROOT = Path(__file__).parents[1]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
CONTAINERFILE = (ROOT / "deploy" / "container" / "Containerfile").read_text()


def test_the_images_wheel_has_every_command_and_template(tmp_path):
    for sources in re.findall(r"^COPY (?!--from)(.*) \S+$", CONTAINERFILE, re.MULTILINE):
        for name in sources.split():
            if (ROOT / name).is_dir():
                ignore = shutil.ignore_patterns("__pycache__", "node_modules")
                shutil.copytree(ROOT / name, tmp_path / name, symlinks=True, ignore=ignore)
            else:
                shutil.copy(ROOT / name, tmp_path)
    build = "from setuptools.build_meta import build_wheel; build_wheel('dist')"
    subprocess.run([sys.executable, "-c", build], cwd=tmp_path, check=True, capture_output=True)
    with zipfile.ZipFile(next((tmp_path / "dist").iterdir())) as wheel:
        for target in PROJECT["scripts"].values():
            assert target.partition(":")[0].replace(".", "/") + ".py" in wheel.namelist()
        assert {"lnsim/py.typed", "node/py.typed"} <= set(wheel.namelist())
        for path in (*TEMPLATES.iterdir(), *(ROOT / "lnsim/devnet/web").iterdir()):
            assert wheel.read(path.relative_to(ROOT).as_posix()) == path.read_bytes()


def test_the_image_installs_the_extras_of_its_commands():
    (extras,) = re.findall(r"^ARG EXTRAS=(.*)$", CONTAINERFILE, re.MULTILINE)
    assert set(extras.split(",")) == set(PROJECT["optional-dependencies"]) - {"docs", "test", "ray"}


@pytest.mark.parametrize(
    ("argv", "module", "extra"),
    [
        (["lntor", "--help"], "stem", "tor"),
        (["lnnode", "backend"], "psycopg", "postgres"),
        (["lnsim", "chain"], "pbk", "sim"),
        (["lnd-api"], "grpc", "lnd"),
    ],
)
def test_a_missing_extra_gives_the_install_line(tmp_path, argv, module, extra):
    entry, function = PROJECT["scripts"][argv[0]].split(":")
    code = f"import sys; sys.modules[{module!r}] = None; from {entry} import {function}; {function}()"
    environment = {"HOME": str(tmp_path)}
    if module == "psycopg":
        environment |= {"LNNODE_DATABASE": "postgresql:///none", "LNNODE_BITCOIND__COOKIE_FILE": "cookie"}
    command = [sys.executable, "-c", code, *argv[1:]]
    done = subprocess.run(
        command, env=environment, cwd=ROOT, capture_output=True, text=True, check=False, timeout=120
    )
    assert done.returncode == 2
    assert f"pip install 'lnsim[{extra}]'" in done.stderr
    assert "Traceback" not in done.stderr
