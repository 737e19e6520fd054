"""Installing lnsim harms no project, and the simulator runs without Linux's own system calls."""

import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

import psutil
import pytest

ROOT = Path(__file__).parents[2]
BIN = Path(sys.executable).parent
PYTEST = ("-m", "pytest", "-q", "-p", "lnsim.pytest_plugin", "-p", "no:cacheprovider")
APPLICATION = """
import node
from lnsim.client import Client

def test_paying(lnsim_cluster):
    shop = Client.from_config(lnsim_cluster.config)
    assert lnsim_cluster.peers[0].pay(shop.invoice(5_000, node.NAME).bolt11).settled
    assert [each.description for each in shop.invoices()] == ["mine"]
"""
SCENARIO = """
seed: 1
duration_s: 2
topology: {peers: {shops: {count: 2, channels: {}}}}
workloads: [{run: payments, payers: [shops], payees: [shops], rate_per_s: 3}]
expect: [payments.settled > 0]
"""
WITHOUT_LINUX = """
import ctypes, os, pathlib, socket, time
del os.pidfd_open, os.fdatasync, socket.SO_PEERCRED, time.CLOCK_BOOTTIME
symbol, opened = ctypes.CDLL.__getitem__, pathlib.Path.open
def without_prctl(library, name):
    return symbol(library, "absent" if name in ("prctl", "unshare", "setns") else name)
def without_proc(path, *arguments, **options):
    return opened(pathlib.Path("/absent") if path.parts[:2] == ("/", "proc") else path, *arguments, **options)
ctypes.CDLL.__getitem__, pathlib.Path.open = without_prctl, without_proc
"""


def environment(*path):
    own = {"PYTEST_ADDOPTS": "", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    return os.environ | own | {"PYTHONPATH": os.pathsep.join(map(str, (*path, ROOT)))}


def python(directory, *arguments):
    done = subprocess.run(
        [sys.executable, *map(str, arguments)],
        cwd=directory,
        env=environment(directory),
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_pytest_passes_in_a_project_with_its_own_node_module(tmp_path):
    (tmp_path / "node.py").write_text("NAME = 'mine'\n")
    (tmp_path / "test_mine.py").write_text("import node\ndef test_it():\n    assert node.NAME == 'mine'\n")
    assert "1 passed" in python(tmp_path, *PYTEST)


@pytest.mark.parametrize("imports", ["node.errors, lnsim.client", "lnsim.client, node.errors"])
def test_the_client_works_beside_another_node_package(imports, tmp_path):
    (tmp_path / "node").mkdir()
    (tmp_path / "node" / "__init__.py").touch()
    (tmp_path / "node" / "errors.py").write_text("NAME = 'mine'\n")
    (tmp_path / "backend.yaml").write_text(f"data_dir: {tmp_path}\nbitcoind: {{cookie_file: cookie}}\n")
    code = f"""import {imports}
try:
    lnsim.client.Client.from_config("backend.yaml").getinfo()
except lnsim.client.Unreachable as error:
    print(node.errors.NAME, isinstance(error, lnsim.Refused))
"""
    assert python(tmp_path, "-c", code) == "mine True\n"


@pytest.mark.e2e
def test_the_fixture_works_beside_another_node_module_and_without_linux(tmp_path):
    (tmp_path / "sitecustomize.py").write_text(WITHOUT_LINUX)
    (tmp_path / "node.py").write_text("NAME = 'mine'\n")
    (tmp_path / "test_mine.py").write_text(APPLICATION)
    assert "1 passed" in python(tmp_path, *PYTEST)


@pytest.mark.e2e
@pytest.mark.parametrize("arguments", [("demo", "--for", "4s", "--kill", "frontend@1s"), ("run", "pay.yaml")])
def test_a_command_works_without_linux(arguments, tmp_path):
    (tmp_path / "sitecustomize.py").write_text(WITHOUT_LINUX)
    (tmp_path / "pay.yaml").write_text(SCENARIO)
    assert "settled" in python(tmp_path, BIN / "lnsim", *arguments)


@pytest.mark.e2e
def test_without_prctl_the_processes_still_end_with_a_killed_parent(tmp_path):
    (tmp_path / "sitecustomize.py").write_text(WITHOUT_LINUX)
    code = "from lnsim.testing import Cluster\nwith Cluster(peers=1, frontends=0): print(flush=True); input()"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", code], env=environment(tmp_path), **pipes) as parent:
        assert parent.stdout.readline() == b"\n"
        children = psutil.Process(parent.pid).children()
        parent.kill()
    assert len(children) == 3

    def is_gone(process):
        try:
            return process.status() == psutil.STATUS_ZOMBIE
        except psutil.NoSuchProcess:
            return True

    deadline_s = time.monotonic() + 30
    while left := [each for each in children if not is_gone(each)]:
        assert time.monotonic() < deadline_s, left
        psutil.wait_procs(left, timeout=0.2)


def make_without_a_supported_python(directory, programs, *options):
    """With stand-ins for the programs in PATH: the real pip and uv would download."""
    for name, script in programs.items():
        (directory / name).write_text(f"#!/bin/sh\nPATH={os.defpath}\n{script}\n")
        (directory / name).chmod(0o755)
    (directory / ".ci").symlink_to(ROOT / ".ci")
    make = [shutil.which("make"), "-f", ROOT / "Makefile", *options, ".venv/pyvenv.cfg"]
    return subprocess.run(
        make, cwd=directory, env={"PATH": str(directory)}, capture_output=True, text=True, check=False
    )


@pytest.mark.parametrize("uv", ["uv", "packaged-uv"])
def test_make_gets_a_supported_python_from_uv_which_it_installs_if_need_be(uv, tmp_path):
    programs = {
        "python3": 'case "$2" in venv) install -D python3 .venv-uv/bin/python;; '
        "pip) cp packaged-uv .venv-uv/bin/uv;; *) exit 1;; esac",
        uv: f'if [ "$2" = install ]; then touch "$3"; else [ -e 3.13 ] && echo {sys.executable}; fi',
    }
    assert (
        f"\n{sys.executable} -m venv .venv"
        in make_without_a_supported_python(tmp_path, programs, "-n").stdout
    )
    assert (tmp_path / ".venv-uv").exists() == (uv != "uv")


def test_make_says_what_to_do_if_it_gets_no_python(tmp_path):
    done = make_without_a_supported_python(tmp_path, {"python3": "exit 1"})
    assert done.returncode
    assert "PYTHON=/path/to/python3.13" in done.stderr
