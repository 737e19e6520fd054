"""Hosts that `lnnode init`, `join` and `recover` set up without root and without systemd."""

import contextlib
import itertools
import json
import os
import pty
import re
import select
import shlex
import signal
import subprocess
import sys
from pathlib import Path

from typer.testing import CliRunner

from node.cli import app

BIN = Path(sys.executable).parent
PORT = 19735
ANSWER_S = 60
_numbers = itertools.count(1)


@contextlib.contextmanager
def running(*argv, ready: str):
    with subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as process:
        try:
            yield next(json.loads(line) for line in process.stdout if ready in line)
        finally:
            process.send_signal(signal.SIGKILL)


class Place:
    """Stands for a host: a directory and a loopback address."""

    def __init__(self, directory: Path, bitcoin_dir: Path) -> None:
        self.directory, self.seed, self.config = directory, directory / "seed", directory / "backend.yaml"
        self.address = f"127.{1 + os.getpid() // 256 % 250}.{os.getpid() % 256}.{next(_numbers)}"
        self.flags = ["--dir", directory, "--address", self.address, "--port", PORT]
        self.init_flags = [*self.flags, "--listen", self.address, "--bitcoin-dir", bitcoin_dir]

    def init(self, *flags) -> str:
        return lnnode("init", *self.init_flags, *flags)

    def join(self, token: str, *flags) -> str:
        return lnnode("join", token, *self.flags, *flags)

    def files(self) -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in (self.seed, *self.directory.glob("*.yaml"))}


def lnnode(*argv) -> str:
    result = CliRunner().invoke(app, list(map(str, argv)), catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.output


def start(printed: str, kind: str, ready: str = ""):
    """The command that `init` or `join` said to run."""
    (line,) = re.findall(rf"^  (\S+ {kind} .*)$", printed, re.MULTILINE)
    return running(*shlex.split(line), ready=f'"ready": "{ready or kind}"')


class Terminal:
    """`lnnode` on a pseudo-terminal. After the block it has ended, with `status`."""

    def __init__(self, *argv) -> None:
        self._ours, theirs = pty.openpty()
        command = [BIN / "lnnode", *map(str, argv)]
        self._process = subprocess.Popen(
            command, stdin=theirs, stdout=theirs, stderr=theirs, start_new_session=True
        )
        os.close(theirs)
        self.shown = ""

    def __enter__(self):
        return self

    def __exit__(self, kind, *_) -> None:
        if kind:
            self._process.kill()
        while self._read():
            pass
        os.close(self._ours)
        self.status = self._process.wait()

    def _read(self) -> str:
        if not select.select([self._ours], [], [], ANSWER_S)[0]:
            self._process.kill()
        try:
            more = os.read(self._ours, 4_096).decode()
        except OSError:  # it has ended
            return ""
        self.shown += more
        return more

    def until(self, prompt: str) -> str:
        """What it prints from now on, which ends with this pattern."""
        first = len(self.shown)
        while not re.search(f"{prompt}$", self.shown[first:]):
            assert self._read(), self.shown
        return self.shown[first:]

    def type(self, line: str) -> None:
        os.write(self._ours, f"{line}\n".encode())

    def answer(self, prompt: str, line: str) -> str:
        shown = self.until(prompt)
        self.type(line)
        return shown
