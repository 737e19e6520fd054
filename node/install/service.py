"""Installs and starts one process of the node on this host, with or without systemd."""

import os
import shlex
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Self

import typer
import yaml

from node.access.probe import ProbeFailed, get, is_alive
from node.errors import FatalError, Refused
from node.install import units
from node.install.host import InstallHost, run
from node.install.units import SystemdUnit
from node.membership.installation import new_id
from node.runtime.runtime import SystemRuntime

UNIT_DIRECTORY = Path("/etc/systemd/system")
SYSTEMD_RUNS = Path("/run/systemd/system")  # sd_booted(3)
POLL_S = 0.1
STOP_S = 60.0
LOG_LINES = 5
HEADER = "# `lnnode check-config {kind} --defaults` lists every setting. Restart the {kind} after a change.\n"
NODE_SETTINGS = (
    "# This file has the host's settings. The node's are in its database: see `lnnode config get`.\n"
)
BALANCER_HEADER = "# Restart `lnnode balancer` after a change.\n"


class ServiceInstaller:
    def __init__(
        self, host: InstallHost, kind: str, unit: SystemdUnit, own_directory: Path, *options: str
    ) -> None:
        """`own_directory`: where its state is when it is not installed system-wide."""
        self.host, self.kind, self.unit = host, kind, unit
        self.user, self.name = unit.user, own_directory.name
        self.config = host.config_directory / unit.config.name
        self.directory = unit.state_dir if host.is_system else host.config_directory / own_directory
        self.has_systemd = host.is_system and SYSTEMD_RUNS.is_dir()
        self.is_stopped = False  # it ran only for a test, and the operator must start it
        self._argv = [str(units.installed("lnnode")), kind, *options, str(self.config)]
        self._trial: subprocess.Popen[bytes] | None = None

    @classmethod
    def backend(cls, host: InstallHost, *, standby: bool) -> Self:
        options = ["--standby"] if standby else []
        return cls(host, "backend", units.backend_unit(standby=standby), Path(), *options)

    @classmethod
    def frontend(cls, host: InstallHost, name: str) -> Self:
        return cls(host, "frontend", units.frontend_unit(name), Path("frontends", name))

    @classmethod
    def balancer(cls, host: InstallHost) -> Self:
        return cls(host, "balancer", units.balancer_unit(), Path("balancer"))

    @classmethod
    def tower(cls, host: InstallHost) -> Self:
        return cls(host, "tower", units.tower_unit(), Path("tower"), "run")

    def prepare(self) -> None:
        """Its user and directories. Raises Refused where that user could not run it."""
        self.host.make_user(
            self.user, self.directory if self.kind in ("backend", "tower") else self.directory.parent
        )
        if self.host.is_system and not self.host.succeeds(self.user, [self._argv[0], "version"]):
            raise Refused(
                f"the user {self.user} cannot run {self._argv[0]}; install lnsim and its Python where every user "
                "can read them, such as /opt/lnnode (docs/operate/single-host.md)"
            )
        self.host.make_directory(self.host.config_directory)
        if self.kind == "frontend":
            self.host.make_directory(self.directory.parent, self.user)
        self.host.make_directory(self.directory, self.user)

    def configure(self, settings: dict[str, Any]) -> None:
        header = BALANCER_HEADER if self.kind == "balancer" else HEADER.format(kind=self.kind)
        if self.kind == "backend":
            header, settings = header + NODE_SETTINGS, settings | {"file_id": new_id()}
        text = yaml.safe_dump(settings, sort_keys=False, allow_unicode=True)
        self.host.write(self.config, header + text, self.user)
        say(f"wrote {self.config}")

    def install(self) -> None:
        """Write the unit. An existing one is kept, unless it is our unedited one of a node that has moved to
        PostgreSQL.
        """
        path = UNIT_DIRECTORY / self.unit.name
        if not self.host.is_system:
            return
        if not os.path.lexists(path) or self.unit.text != path.read_text() == units.backend_unit().text:
            self.host.make_directory(UNIT_DIRECTORY)
            self.host.write(path, self.unit.text)
            say(f"wrote {path}")
        if self.has_systemd:
            run("systemctl", "daemon-reload")

    def stop(self) -> None:
        if self.has_systemd and (UNIT_DIRECTORY / self.unit.name).exists():
            run("systemctl", "stop", self.unit.name)

    def examine(self) -> tuple[bool, list[str]]:
        """`lnnode doctor` as its own user: whether it passed, and the lines about problems."""
        argv = [self._argv[0], "doctor", "--quiet", "--kind", self.kind, str(self.config)]
        options = self.host.process_options(self.user)
        done = subprocess.run(argv, check=False, capture_output=True, text=True, **options)  # noqa: S603 - our own words
        refusal = done.stderr if done.returncode and not done.stdout else ""
        return done.returncode == 0, (done.stdout + refusal).splitlines()

    @contextmanager
    def running(self, admin: str) -> Iterator[None]:
        """Systemd keeps it running afterwards. Without systemd it runs for the block alone, unless it ran before."""
        if is_alive(admin):
            yield
        elif self.has_systemd:
            run("systemctl", "enable", "--now", self.unit.name)
            say(f"started {self.unit.name}")
            yield
        else:
            with self._tried_out():
                yield

    @contextmanager
    def _tried_out(self) -> Iterator[None]:
        options = self.host.process_options(self.user)
        with tempfile.TemporaryFile() as log:
            self._trial = trial = subprocess.Popen(self._argv, stdout=log, stderr=log, **options)  # noqa: S603 - our own words
            try:
                yield
            except Refused:
                if trial.poll() is not None:
                    log.seek(0)
                    say("\n".join(log.read().decode(errors="replace").splitlines()[-LOG_LINES:]))
                raise
            finally:
                trial.terminate()
                try:
                    trial.wait(STOP_S)
                except subprocess.TimeoutExpired:
                    trial.kill()
                    trial.wait()
                self.is_stopped = True

    def wait(self, unready_reason: Callable[[], str], timeout_s: float) -> None:
        """Wait until `unready_reason` returns "". Raises FatalError."""
        clock = SystemRuntime(lambda *_: None).monotonic
        end_s = clock() + timeout_s
        while why := unready_reason():
            if self._trial is not None and self._trial.poll() is not None:
                raise FatalError(
                    f"the {self.kind} exited with status {self._trial.returncode}; fix that, then repeat this command"
                )
            if clock() > end_s:
                log = f"see `journalctl -u {self.unit.name}`, and " if self.has_systemd else ""
                raise FatalError(
                    f"the {self.kind} is not ready after {timeout_s:g} s: {why}; {log}repeat this command to wait again"
                )
            time.sleep(POLL_S)

    @property
    def start_command(self) -> str:
        if self.has_systemd:
            return f"systemctl enable --now {self.unit.name}"
        return shlex.join([*(("runuser", "-u", self.user, "--") if self.host.is_system else ()), *self._argv])


def not_ready(admin: str) -> str:
    """The problems that /readyz reports; empty once it is ready."""
    try:
        get(admin, "/readyz")
    except ProbeFailed as error:
        return str(error)
    return ""


def say(text: str) -> None:
    typer.echo(text)


def examined(service: ServiceInstaller, *, is_final: bool = True) -> None:
    """Raises FatalError where `doctor` fails. Warnings wait for the final examination: a start removes some."""
    has_passed, lines = service.examine()
    if lines and (is_final or not has_passed):
        say("\n".join(lines))
    if not has_passed:
        raise FatalError(
            f"`lnnode doctor {service.config}` failed; fix what it reports, then repeat this command"
        )
    if is_final:
        say(f"`lnnode doctor {service.config}` passed")


def tell_how_to_start(services: list[ServiceInstaller]) -> None:
    if stopped := [each for each in services if each.is_stopped]:
        why = "systemd is not running" if stopped[0].host.is_system else "No unit was installed"
        say(f"\n{why}, so what was started for this check is stopped again. Start it with:")
        for each in stopped:
            say(f"  {each.start_command}")
