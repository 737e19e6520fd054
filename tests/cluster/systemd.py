"""Stands in for systemd on a machine: `systemctl` runs a unit's ExecStart as its user, with its environment and directories.

Nothing is sandboxed, and nothing restarts by itself: a test decides when.
"""

import contextlib
import json
import os
import re
import shlex
import signal
import socketserver
import subprocess
import sys
import threading
import traceback
from pathlib import Path

from hosts import end

SOCKET = "/run/systemd/private"
DIRECTORIES = {"StateDirectory": "/var/lib", "RuntimeDirectory": "/run", "LogsDirectory": "/var/log"}
SYSTEMCTL = f"""#!{os.path.realpath(sys.executable)} -IS
import json, socket, sys
with socket.socket(socket.AF_UNIX) as systemd:
    systemd.connect("{SOCKET}")
    systemd.sendall(json.dumps(sys.argv[1:]).encode() + b"\\n")
    sys.exit(json.load(systemd.makefile()))
"""


class Unit:
    def __init__(self, machine, name: str) -> None:
        self.machine, self.name, self.log = machine, name, machine.directory / f"{name}.log"
        self.process: subprocess.Popen | None = None
        self.is_enabled = False
        self._seen = 0

    @property
    def text(self) -> str:
        kind, _, instance = self.name.partition("@")
        own = self.machine.path("/etc/systemd/system")
        places = (
            own / f"{self.name}.service",
            own / f"{kind}@.service",
            Path(f"/lib/systemd/system/{self.name}.service"),
        )
        text = next(each for each in places if each.exists()).read_text()
        return text.replace("%H", self.machine.name).replace("%i", instance)

    def values(self, key: str) -> list[str]:
        return re.findall(rf"^{key}=(.+)$", self.text, re.MULTILINE)

    @property
    def user(self) -> str:
        return "".join(self.values("User"))

    @property
    def is_active(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def _environment(self) -> dict[str, str]:
        lines = self.values("Environment")
        for name in self.values("EnvironmentFile"):
            with contextlib.suppress(FileNotFoundError):
                lines += self.machine.path(name.removeprefix("-")).read_text().splitlines()
        pairs = (word.split("=", 1) for line in lines for word in shlex.split(line, comments=True))
        return {
            "PATH": "/usr/local/bin:/usr/sbin:/usr/bin",
            "MAINPID": str(self.process and self.process.pid),
            **dict(pairs),
        }

    def _command(self, line: str) -> list[str]:
        environment = self._environment()
        argv = shlex.split(re.sub(r"\$\{?(\w+)\}?", lambda found: environment[found[1]], line.lstrip("-+")))
        user = "" if "+" in line[:2] else self.user
        return self.machine.command(*argv, user=user, group="".join(self.values("Group")))

    def _run(self, key: str) -> None:
        for line in self.values(key):
            with self.log.open("ab") as log:
                subprocess.run(
                    self._command(line), check=line[0] != "-", env=self._environment(), stdout=log, stderr=log
                )

    def start(self) -> None:
        if self.is_active:
            return
        for key, parent in DIRECTORIES.items():
            mode = "".join(self.values(f"{key}Mode")) or "0755"
            for name in " ".join(self.values(key)).split():
                self.machine.run(f"install -d -m {mode} -o {self.user} -g {self.user} {parent}/{name}")
        self._run("ExecStartPre")
        self._seen = self.log.stat().st_size if self.log.exists() else 0
        (line,) = self.values("ExecStart")
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                self._command(line),
                env=self._environment(),
                umask=int("".join(self.values("UMask")) or "22", 8),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def reload(self) -> None:
        assert self.is_active, f"{self.name} is not active, cannot reload"
        self._run("ExecReload")

    def kill(self) -> None:
        """kill -9."""
        if self.is_active:
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()

    def stop(self) -> None:
        if self.process is not None:
            end(self.process)

    @property
    def ready(self) -> dict | None:
        """What it announced last since its start; raises with its log's end where it has ended."""
        if not self.is_active:
            raise RuntimeError(f"{self.machine.name}: {self.name} ended: {self.said()[-2000:]}")
        lines = [line for line in self.said().splitlines() if line.startswith('{"ready"')]
        return json.loads(lines[-1]) if lines else None

    def said(self) -> str:
        """Its log since it was started last."""
        return self.log.read_bytes()[self._seen :].decode() if self.log.exists() else ""


class Systemd:
    def __init__(self, machine) -> None:
        self._machine = machine
        self.units: dict[str, Unit] = {}
        machine.path("/run/systemd/system").mkdir(parents=True)
        machine.put("/usr/local/bin/systemctl", SYSTEMCTL, 0o755)
        systemctl = self._systemctl

        class Request(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                try:
                    status = systemctl(json.loads(self.rfile.readline()))
                except (OSError, AssertionError, StopIteration, subprocess.CalledProcessError):
                    status = traceback.format_exc()
                self.wfile.write(json.dumps(status).encode())

        self._server = socketserver.UnixStreamServer(machine.socket(SOCKET), Request)
        threading.Thread(
            target=self._server.serve_forever, args=(0.05,), name=f"systemd of {machine.name}"
        ).start()

    def __getitem__(self, name: str) -> Unit:
        name = name.removesuffix(".service")
        return self.units.setdefault(name, Unit(self._machine, name))

    def _systemctl(self, argv: list[str]) -> int:
        verb, *names = (each for each in argv if not each.startswith("-"))
        assert verb in (
            "daemon-reload",
            "enable",
            "disable",
            "start",
            "stop",
            "restart",
            "reload",
            "is-active",
        ), verb
        is_now = "--now" in argv
        for unit in map(self.__getitem__, names):
            assert unit.text
            if verb in ("enable", "disable"):
                unit.is_enabled = verb == "enable"
            if verb in ("stop", "restart") or (verb == "disable" and is_now):
                unit.stop()
            if verb in ("start", "restart") or (verb == "enable" and is_now):
                unit.start()
            if verb == "reload":
                unit.reload()
            if verb == "is-active" and not unit.is_active:
                return 3
        return 0

    def logs(self) -> str:
        return "".join(f"\n--- {name}\n{unit.said()[-1_500:]}" for name, unit in self.units.items())

    def close(self) -> None:
        for unit in self.units.values():
            unit.kill()
        self._server.shutdown()
        self._server.server_close()
