"""Runs `channel_backup.command`."""

import os
import signal
import subprocess
from contextlib import suppress

from node.errors import Refused


class BackupCommand:
    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None

    def run(self, command: str, backup: bytes, timeout_s: float) -> None:
        """Blocks. Raises Refused."""
        try:
            self._process = process = subprocess.Popen(  # noqa: S602 - the operator's own words, pipes included
                command,
                shell=True,
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.PIPE,
                start_new_session=True,
            )
        except OSError as error:
            raise Refused(f"channel_backup.command: cannot be started: {error.strerror}") from error
        with process:
            try:
                _, said = process.communicate(backup, timeout_s)
            except subprocess.TimeoutExpired:
                self._kill(process)
                raise Refused(f"channel_backup.command: took more than {timeout_s:.0f} s") from None
        if process.returncode:
            why = said.decode(errors="replace").strip()[-200:]
            raise Refused(f"channel_backup.command: ended with status {process.returncode}: {why}")

    def stop(self) -> None:
        """Kill a running command, so that it cannot block our shutdown."""
        if self._process is not None and self._process.returncode is None:
            self._kill(self._process)

    @staticmethod
    def _kill(process: "subprocess.Popen[bytes]") -> None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
