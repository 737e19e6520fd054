"""The node's systemd services that run on this host, for `lnnode upgrade`."""

import os
import re
import subprocess
import time
from pathlib import Path
from typing import NamedTuple

from node.access.probe import is_alive
from node.config.loading import load
from node.config.model import BackendConfig, FrontendConfig
from node.doctor import self_check
from node.errors import Refused
from node.install import units
from node.install.host import run
from node.install.service import SYSTEMD_RUNS, not_ready
from node.rpc.errors import Unauthorized
from node.runtime.release import installed_s
from node.runtime.runtime import SystemRuntime

PATTERNS = ("lnnode-*.service", "lntor*.service")
PROPERTIES = "Id,ActiveState,ExecStart,ExecMainStartTimestampMonotonic"
POLL_S = 0.25


class InstalledService(NamedTuple):
    """`command`: of its ExecStart. `is_stale`: it was started before the package was installed."""

    name: str
    program: Path
    command: str
    is_stale: bool

    @property
    def kind(self) -> str:
        return next(iter(self.command.removeprefix(str(self.program)).split()), "")

    @property
    def config(self) -> Path | None:
        found = re.search(r" (/\S+\.yaml)$", self.command)
        return Path(found[1]) if found else None

    def check(self) -> None:
        """Before anything is restarted. Raises Refused."""
        ours = units.installed(self.program.name)
        if self.program.resolve() != ours.resolve():
            raise Refused(
                f"{self.name} runs {self.program}, and this installation is {ours.parent}; install the release "
                "there, and run that `lnnode upgrade`"
            )
        if os.geteuid():
            raise Refused(f"{self.name} can only be restarted by root; use sudo")

    def restart(self, wait_s: float) -> None:
        """Returns once it serves, or stands by. Raises Refused."""
        run("systemctl", "restart", self.name)
        clock = SystemRuntime(lambda *_: None).monotonic
        end_s = clock() + wait_s
        while why := self._unready_reason():
            if clock() > end_s:
                raise Refused(f"{self.name} is not ready after {wait_s:g} s: {why}")
            time.sleep(POLL_S)

    def _unready_reason(self) -> str:
        if _show(self.name)[0]["ActiveState"] != "active":
            return "it has exited"
        if self.config is None or self.kind not in ("frontend", "backend"):
            return ""
        try:
            config = load(FrontendConfig if self.kind == "frontend" else BackendConfig, self.config, {})
        except Refused:  # its unit's environment completes the file
            return ""
        if isinstance(config, BackendConfig):
            return _not_answering(config)
        return not_ready(config.admin) if isinstance(config, FrontendConfig) and config.admin else ""


def _not_answering(config: BackendConfig) -> str:
    from node.runtime.http.api_client import BackendUnreachable, api_of, backend_at  # noqa: PLC0415 - a frontend never needs it

    try:
        role = backend_at(api_of(config)).role()
        if not role["leader"]:
            return "it is taking over"
        return self_check.unready_reason(config.admin) if role["role"] == "standby" and config.admin else ""
    except BackendUnreachable:
        # A standby that was set up by hand opens its API only under a leader of 0.4.0 or later.
        may_lack_api = config.database and not config.cluster.is_managed
        return "" if may_lack_api and is_alive(config.admin) else "its API does not answer"
    except Unauthorized:  # the password is in its unit's environment
        return ""
    except Refused as error:
        return str(error)


def has_systemd() -> bool:
    return SYSTEMD_RUNS.is_dir()


def active() -> list[InstalledService]:
    """In the order in which to restart them: the backend last. Raises Refused."""
    runtime = SystemRuntime(lambda *_: None)
    booted_s, found = runtime.now() - runtime.monotonic(), []
    for unit in _show(*PATTERNS):
        start = re.search(r"path=(.*?) ; argv\[\]=(.*?) ;", unit.get("ExecStart", ""))
        if start and unit["ActiveState"] in ("active", "activating", "reloading"):
            started_s = booted_s + int(unit["ExecMainStartTimestampMonotonic"]) / 1e6
            found.append(InstalledService(unit["Id"], Path(start[1]), start[2], started_s < installed_s()))
    ours = [each for each in found if each.program.name in ("lnnode", "lntor", "lnd-api")]
    return sorted(ours, key=lambda each: (each.kind == "backend", each.name))


def _show(*patterns: str) -> list[dict[str, str]]:
    argv = ["systemctl", "show", f"--property={PROPERTIES}", *patterns]
    done = subprocess.run(argv, check=False, capture_output=True, text=True)  # noqa: S603 - our own words
    if done.returncode:
        raise Refused(f"systemctl show: {done.stderr.strip()}")
    blocks = filter(None, done.stdout.strip().split("\n\n"))
    return [dict(line.partition("=")[::2] for line in block.splitlines()) for block in blocks]
