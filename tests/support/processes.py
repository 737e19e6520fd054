"""Starting the real peers and ending them: one process group each, ended by its id, nothing left behind."""

import asyncio
import contextlib
import os
import shutil
import signal
import sysconfig
import tempfile
from collections.abc import Callable
from pathlib import Path

from missing import missing

from lnsim.peers.foreign.ldk import PACKAGE as LDK_PACKAGE

ROOT = Path(__file__).parents[2]
INTEROP = ROOT / "tests" / "interop"
PEERS = ROOT / ".peers"
END_S = 5
MAX_LINE = 1 << 24  # a graph in one JSON line

WHERE = {
    "ldk": LDK_PACKAGE,
    "noise": INTEROP / "npm/node_modules/@node-dlc/noise/package.json",
    "electrum": PEERS / "electrum/electrum",
    "ray": Path(sysconfig.get_path("purelib")) / "ray/__init__.py",
    "pyln": ROOT / ".venv-peers/bin/python",
}


def require(peer: str) -> None:
    """Go on only when this peer is installed: a user's run skips with the reason, CI fails."""
    lacks = None if WHERE[peer].exists() else "it is not installed"
    if peer in ("ldk", "noise") and not shutil.which("node"):
        lacks = "there is no node on this machine"
    if lacks:
        missing(f"real peer {peer}: {lacks}; run `make peers`")


class Child:
    """One process in a group of its own, with a directory of its own and its stderr in a file there."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.directory = Path(tempfile.mkdtemp(prefix=f"{name}-"))
        self.log = self.directory / "stderr"
        self.process: asyncio.subprocess.Process | None = None

    async def start(self, *command: str | Path, stdin: bool = False, **environment: str) -> None:
        with self.log.open("ab") as log:
            self.process = await asyncio.create_subprocess_exec(
                *command,
                stdin=asyncio.subprocess.PIPE if stdin else asyncio.subprocess.DEVNULL,
                stdout=asyncio.subprocess.PIPE if stdin else log,
                stderr=log,
                limit=MAX_LINE,
                start_new_session=True,
                env={**os.environ, **environment},
            )

    def check(self) -> None:
        """Raise with the end of its log when the process has ended by itself."""
        if self.process is None or self.process.returncode is not None:
            raise RuntimeError(f"{self.name} ended by itself: {self.log.read_text()[-2000:]}")

    async def end(self, ask: Callable[[asyncio.subprocess.Process], None]) -> None:
        """Ask it to end, insist after a while, and remove its directory."""
        if self.process:
            with contextlib.suppress(ProcessLookupError):
                ask(self.process)
            try:
                await asyncio.wait_for(self.process.wait(), END_S)
            except TimeoutError:
                os.killpg(self.process.pid, signal.SIGKILL)
                await self.process.wait()
        shutil.rmtree(self.directory, ignore_errors=True)

    def kill(self) -> None:
        """kill -9, the group and all."""
        self.check()
        os.killpg(self.process.pid, signal.SIGKILL)
