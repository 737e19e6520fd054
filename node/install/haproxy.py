"""Keeps a running HAProxy and its configuration file in sync with the cluster's frontends.

Servers change through HAProxy's runtime API. A reload would leave an old process behind for as long as one of its peers
stays connected, and that process checks no health and counts in no limit.
"""

import hashlib
import signal
import socket
import subprocess
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from node.config.balancer import BalancerConfig
from node.errors import Refused
from node.install.checked_file import read_text, replace_checked
from node.install.host import program_path, run
from node.install.render.haproxy import CHECK_OPTIONS, server
from node.install.render.membership import DeployedMember, host_of, port_of
from node.install.templating import filled

POOL = "frontends"  # the `backend` section
STOPPED = "0"  # a server's srv_op_state
ANSWER_S = 5.0
START_S = 20.0
POLL_S = 0.1
MAX_RUNTIME_TRIES = 3  # a server cannot be deleted until its last connection has closed

Place = tuple[str, int, int]  # of a server: IP address, port, and the port of its health check


class HaproxyController:
    """Every method blocks. It keeps no state that HAProxy can report, so a restart loses nothing."""

    def __init__(self, config: BalancerConfig) -> None:
        self._config = config
        self._path = Path(config.haproxy_config)
        self._child: subprocess.Popen[bytes] | None = None
        self._tries = 0
        self._stamp = "lnnode-" + hashlib.sha256(self._text((), "").encode()).hexdigest()[:16]

    def update(self, frontends: Sequence[DeployedMember], *, start: bool = False) -> bool:
        """Whether something changed. `start`: also its unit, if that is stopped. Raises Refused."""
        before, text = read_text(self._path), self._text(frontends, self._stamp)
        if text != before:
            replace_checked(self._path, text, self._check)
        if not self._has_our_settings():
            self._load(before, start=start)
            return True
        if self._change_servers(frontends):
            self._tries += 1
            if self._tries > MAX_RUNTIME_TRIES and self.servers() != _places(frontends):
                self._tries = 0
                self._load(before, start=False)
            return True
        self._tries = 0
        return text != before

    def trouble(self) -> str:
        """Why HAProxy passes no peer on; empty if it does."""
        try:
            rows = self._server_rows()
        except Refused as error:
            return str(error)
        return "HAProxy reaches no frontend" if {row["srv_op_state"] for row in rows} == {STOPPED} else ""

    def _server_rows(self) -> list[dict[str, str]]:
        lines = self._ask(f"show servers state {POOL}").strip().splitlines()
        if len(lines) < 2 or not lines[1].startswith("# "):
            raise Refused(f"HAProxy does not list its servers: {' '.join(lines):.200}; restart it")
        return [dict(zip(lines[1].split()[1:], line.split(), strict=False)) for line in lines[2:]]

    def servers(self) -> dict[str, Place]:
        """Those of the running HAProxy. Raises Refused."""
        return {
            row["srv_name"]: (row["srv_addr"], int(row["srv_port"]), int(row["srv_check_port"]))
            for row in self._server_rows()
        }

    def close(self) -> None:
        if self._child is not None:
            self._child.terminate()
            self._child.wait()

    def _text(self, frontends: Sequence[DeployedMember], stamp: str) -> str:
        config = self._config
        return filled(
            "haproxy.cfg",
            binds=config.bind,
            servers=[server(each) for each in frontends],
            metrics=config.metrics,
            max_connections=config.max_connections,
            per_address=config.max_connections_per_address,
            check_options=CHECK_OPTIONS,
            in_container=False,
            by_hand=False,
            followed={"socket": config.socket, "stamp": stamp, "is_system": bool(config.unit)},
        )

    def _check(self, draft: Path) -> None:
        run("haproxy", "-c", "-f", str(draft))

    def _has_our_settings(self) -> bool:
        try:
            return self._stamp in self._ask("show info")
        except Refused:
            return False

    def _pid(self) -> str:
        """Of the newest process; empty if none answers."""
        with suppress(Refused):
            return next((line for line in self._ask("show info").splitlines() if line.startswith("Pid:")), "")
        return ""

    def _load(self, before: str, *, start: bool) -> None:
        """Reload HAProxy, and restore the old file if that fails: `haproxy -c` cannot tell whether ports are free."""
        unit, old = self._config.unit, self._pid()
        if unit and not _is_active(unit) and not start:
            raise Refused(f"HAProxy is not running; see `journalctl -u {unit}`, and start it")
        try:
            self._signal()
            self._await_other_than(old)
        except Refused:
            if before:
                replace_checked(self._path, before)
            raise

    def _await_other_than(self, old_pid: str) -> None:
        for _ in range(int(START_S / POLL_S)):
            if self._pid() not in ("", old_pid) and self._has_our_settings():
                return
            if self._child is not None and self._child.poll() is not None:
                break
            time.sleep(POLL_S)
        log = f"`journalctl -u {self._config.unit}`" if self._config.unit else "its output"
        raise Refused(f"HAProxy did not load the new {self._path}; see {log}")

    def _signal(self) -> None:
        if unit := self._config.unit:
            run("systemctl", "reload" if _is_active(unit) else "start", unit)
        elif self._child is not None and self._child.poll() is None:
            self._child.send_signal(signal.SIGUSR2)
        else:
            argv = [program_path("haproxy"), "-W", "-db", "-f", str(self._path)]
            self._child = subprocess.Popen(argv, stdin=subprocess.DEVNULL)  # noqa: S603 - our own words

    def _change_servers(self, frontends: Sequence[DeployedMember]) -> bool:
        """Add and delete servers; returns whether any differed. Replies are prose, so the next poll checks
        the result.
        """
        running, wanted = self.servers(), _places(frontends)
        for name in (name for name, place in running.items() if wanted.get(name) != place):
            self._ask(f"disable server {POOL}/{name}; shutdown sessions server {POOL}/{name}")
            self._ask(f"del server {POOL}/{name}")
        for each in (each for each in frontends if running.get(each.name) != wanted[each.name]):
            name = f"{POOL}/{each.name}"
            health = f"enable health {name}; " if each.admin else ""
            if each.name not in running or each.name not in self.servers():
                self._ask(f"add server {POOL}/{server(each)} {CHECK_OPTIONS}; {health}enable server {name}")
        return running != wanted

    def _ask(self, command: str) -> str:
        try:
            with socket.socket(socket.AF_UNIX) as connection:
                connection.settimeout(ANSWER_S)
                connection.connect(self._config.socket)
                connection.sendall(command.encode() + b"\n")
                return b"".join(iter(partial(connection.recv, 65_536), b"")).decode(errors="replace")
        except OSError as error:
            why = error.strerror or "no answer in time"
            raise Refused(f"HAProxy's socket {self._config.socket}: {why}; restart HAProxy") from error


def _places(frontends: Sequence[DeployedMember]) -> dict[str, Place]:
    return {
        each.name: (host_of(address), port_of(address), port_of(each.admin) if each.admin else 0)
        for each in frontends
        for address in [each.proxy_listen or each.listen]
    }


def _is_active(unit: str) -> bool:
    try:
        run("systemctl", "is-active", "--quiet", unit)
    except Refused:
        return False
    return True
