"""A freshly installed server: a host with its own name, users and file system, and the wheel in /opt/lnnode."""

import shlex
import shutil
import subprocess
import sys
from pathlib import Path

from hosts import Host, Lan
from systemd import Systemd

ROOT = Path(__file__).parents[2]
UV = Path(sys.executable).with_name("uv")
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
EMPTY = ("/var/lib", "/var/log", "/var/backups", "/run", "/usr/local/bin", "/opt", "/home", "/root")
COMMAND_S = 200
IMPORTED = (
    *(
        "node.cli",
        "node.operations.commands",
        "node.standalone",
        "node.runtime.http.admin",
        "node.backend.store.leadership",
        "node.backend.store.postgres_store",
        "node.backend.api.api",  # its path in 0.3.0, whose wheel is installed too
    ),
    *(
        "node.operations.launch.init",
        "node.operations.doctor.postgres",
        "scipy.sparse.csgraph",
        "uvloop",
        "tor.cli",
    ),
)
SSH = """#!/bin/sh
exec nsenter --target "$(cat "/run/lan/$1")" --mount --uts --net sh -c "$2"
"""


def build_wheel(directory: Path, checkout: Path = ROOT) -> Path:
    source = directory / "source"
    unwanted = shutil.ignore_patterns(".*", "__pycache__", "node_modules", "tests", "build", "*.egg-info")
    shutil.copytree(checkout, source, ignore=unwanted)
    subprocess.run(
        [
            UV,
            "build",
            "-q",
            "--wheel",
            "--no-build-isolation",
            "--python",
            sys.executable,
            "-o",
            directory,
            source,
        ],
        check=True,
    )
    (wheel,) = directory.glob("*.whl")
    return wheel


def relocatable_venv(venv: Path, wheel: Path, extras: str = "", python: str = sys.executable) -> None:
    """Make a virtualenv in which the wheel's commands run wherever it is mounted."""
    subprocess.run([UV, "venv", "-q", "--relocatable", "--python", python, venv], check=True)
    subprocess.run([ROOT / ".ci" / "install", venv, "--quiet", f"{wheel}{extras}"], check=True)
    # That may have been pip, whose scripts name the interpreter by its present path. This needs no index.
    again = ("--offline", "--no-deps", "--reinstall", "--link-mode", "copy", wheel)
    subprocess.run([UV, "pip", "install", "-q", "--python", venv / "bin" / "python", *again], check=True)


def install_wheel(directory: Path, checkout: Path = ROOT, python: str = sys.executable) -> Path:
    """A virtualenv with the wheel and what it declares, and nothing of the checkout."""
    wheel, venv = build_wheel(directory, checkout), directory / "venv"
    relocatable_venv(venv, wheel, "[postgres,tor]", python)
    # The units' users cannot write bytecode, and compiling all of scipy would take longer than this.
    subprocess.run([venv / "bin" / "python", "-I", "-c", f"import {', '.join(IMPORTED)}"], check=True)
    return venv


class Machine:
    """What it writes to /etc, /var and /run stays below `directory`."""

    def __init__(self, host: Host, directory: Path, venv: Path, lan_directory: Path) -> None:
        self.host, self.name, self.directory = host, host.name, directory
        directory.mkdir()
        subprocess.run(["cp", "-a", "/etc", directory / "etc"], check=True)
        for name in ("lnnode", "lntor"):  # of a real node on this machine
            shutil.rmtree(directory / "etc" / name, ignore_errors=True)
        for name in EMPTY:
            self.path(name).mkdir(parents=True)
        shared = {
            Path(sys.base_prefix): Path(sys.base_prefix),
            venv: Path("/opt/lnnode"),
            lan_directory: Path("/run/lan"),
        }
        script = ["set -e", f"hostname {self.name}"]
        for source, target in shared.items():
            if any(target.is_relative_to(each) for each in EMPTY):
                self.path(target).mkdir(parents=True)
                script.append(shlex.join(["mount", "--bind", str(source), str(self.path(target))]))
        script += [shlex.join(["mount", "--rbind", str(self.path(each)), each]) for each in ("/etc", *EMPTY)]
        script += [
            "ln -s /opt/lnnode/bin/lnnode /opt/lnnode/bin/lntor /usr/local/bin/",
            "echo up",
            "exec sleep infinity",
        ]
        private = ("unshare", "--mount", "--uts", "--propagation", "private")
        self._holder = host.started(*private, "sh", "-c", "\n".join(script))
        for name in (self.name, host.address):
            (lan_directory / name).write_text(str(self._holder.pid))
        self.put("/usr/local/bin/ssh", SSH, 0o755)
        self.systemd = Systemd(self)

    def path(self, inside: str | Path) -> Path:
        return self.directory / Path(inside).relative_to("/")

    def socket(self, inside: str) -> str:
        """A path that is short enough for a Unix socket."""
        return f"/proc/{self._holder.pid}/root{inside}"

    def put(self, inside: str, text: str, mode: int = 0o644) -> None:
        self.path(inside).parent.mkdir(parents=True, exist_ok=True)
        self.path(inside).write_text(text)
        self.path(inside).chmod(mode)

    def command(self, *argv: object, user: str = "", group: str = "") -> list[str]:
        became = ["--reuid", user, "--regid", group or user, "--init-groups"] if user else []
        inside = ["nsenter", "--target", str(self._holder.pid), "--mount", "--uts", "--net"]
        return [*inside, "setpriv", "--pdeathsig", "KILL", *became, "--", *map(str, argv)]

    def run(self, script: str, *, user: str = "", check: bool = True) -> subprocess.CompletedProcess:
        """What an operator types; both streams are in stdout."""
        try:
            done = subprocess.run(
                self.command("bash", "-eo", "pipefail", "-c", f"cd\n{script}", user=user),
                check=False,
                text=True,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                timeout=COMMAND_S,
                env={"PATH": PATH, "HOME": "/home" if user else "/root"},
            )
        except subprocess.TimeoutExpired as timeout:
            printed = (timeout.stdout or b"").decode(errors="replace")
            timeout.add_note(f"{self.name}# {script}\n{printed}\n{self.systemd.logs()}")
            raise
        assert done.returncode == 0 or not check, (
            f"{self.name}# {script}\n{done.stdout}\n{self.systemd.logs()}"
        )
        return done


class Machines(dict[str, Machine]):
    """They reach each other with `ssh`."""

    def __init__(self, lan: Lan, directory: Path, venv: Path) -> None:
        self._lan, self._directory, self._venv = lan, directory, venv
        (directory / "lan").mkdir()

    def add(self, name: str, *addresses: str) -> Machine:
        host = self._lan.host(name, *addresses)
        made = self[name] = Machine(host, self._directory / name, self._venv, self._directory / "lan")
        return made

    def close(self) -> None:
        for each in self.values():
            each.systemd.close()
