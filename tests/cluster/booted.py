"""A host whose init is systemd, in namespaces of its own. All that it can write lies in one directory.

It sees this machine's /usr, /sys and /proc/sys read-only, and has no capability that reaches beyond its namespaces:
no clock, kernel modules, device nodes or reboot. Nothing of it is held in memory, so another process can take it up.
"""

import contextlib
import os
import shlex
import shutil
import signal
import subprocess
from pathlib import Path

import psutil
from hosts import Host
from machine import PATH
from waiting import block_until

COMMAND_S = 600
PATIENCE_S = 300
PYTHON = "/usr/bin/python3"  # units cannot see one below a home directory
DROPPED = (
    "sys_time",
    "sys_module",
    "sys_rawio",
    "sys_boot",
    "mknod",
    "syslog",
    "wake_alarm",
    "audit_control",
)
CONFINED = ("setpriv", "--bounding-set", ",".join(f"-{each}" for each in DROPPED))
MASKED = (
    "console-getty.service",
    "getty.target",
    "systemd-logind.service",
    "systemd-binfmt.service",
    "timers.target",
)
DIRECTORIES = (
    *("usr", "proc", "sys", "dev", "run", "tmp", "root", "home", "opt", "lan", "local", "old"),
    *("var/lib/haproxy/dev", "var/log", "var/tmp", "var/backups"),
)
BOOT = """
set -e
nft flush ruleset  # of this host's network namespace: a reboot loses it
mount --bind "$ROOT" "$ROOT"
cd "$ROOT"
mount --bind -o ro /usr usr
mount --bind local usr/local/bin
mount --bind "$LAN" lan
mount -t proc proc proc
mount --bind -o ro proc/sys proc/sys
[ ! -e proc/sysrq-trigger ] || mount --bind -o ro proc/sysrq-trigger proc/sysrq-trigger
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs run
mount -t tmpfs -o mode=755 tmpfs dev
for name in null zero full random urandom tty; do touch dev/$name; mount --bind /dev/$name dev/$name; done
mkdir dev/pts dev/shm
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
pivot_root . old
umount -l /old
hostname "$NAME"
exec env -i container=lnsim "$@" /lib/systemd/systemd
"""
# `ssh HOST COMMAND`: the command runs on that host, on the caller's standard streams.
SSH = f"""#!{PYTHON} -IS
import socket, subprocess, sys
if len(sys.argv) == 1:
    caller = socket.socket(fileno=0)
    command, (stdin, stdout, stderr), _, _ = socket.recv_fds(caller, 65536, 3)
    caller.sendall(b"%d" % subprocess.call(["sh", "-c", command], stdin=stdin, stdout=stdout, stderr=stderr))
else:
    host = socket.socket(socket.AF_UNIX)
    host.connect("/lan/" + sys.argv[1])
    socket.send_fds(host, [" ".join(sys.argv[2:]).encode()], [0, 1, 2])
    sys.exit(int(host.recv(9)))
"""
SSH_UNITS = {
    "shell.socket": "[Socket]\nListenStream=/lan/%H\nAccept=yes\n",
    "shell@.service": "[Service]\nExecStart=/usr/local/bin/ssh\nStandardInput=socket\n",
}


def until(condition, what: str, patience_s: float = PATIENCE_S):
    return block_until(condition, patience_s, what, poll_s=0.5)


def own_cgroup() -> Path | None:
    """This process's, in the unified hierarchy."""
    mounts = [line.split() for line in Path("/proc/mounts").read_text().splitlines()]
    places = [
        line[3:] for line in Path("/proc/self/cgroup").read_text().splitlines() if line.startswith("0::")
    ]
    return next((Path(each[1] + places[0]) for each in mounts if each[2] == "cgroup2" and places), None)


class BootedHost:
    def __init__(self, host: Host, directory: Path, lan_directory: Path) -> None:
        self.host, self.name, self.directory = host, host.name, directory
        self._lan_directory = lan_directory
        self._cgroup_file = directory.with_suffix(".cgroup")
        self._started: subprocess.Popen | None = None

    def path(self, inside: str) -> Path:
        return self.directory / inside.lstrip("/")

    def put(self, inside: str, text: str, mode: int = 0o644) -> None:
        self.path(inside).parent.mkdir(parents=True, exist_ok=True)
        self.path(inside).write_text(text)
        self.path(inside).chmod(mode)

    def install(self, venv: Path | None, enabled: tuple[str, ...] = ()) -> None:
        """A new disk. `enabled`: the services of the Debian packages that this host has."""
        for name in DIRECTORIES:
            self.path(name).mkdir(parents=True)
        for name in ("tmp", "var/tmp"):
            self.path(name).chmod(0o1777)
        for name in ("bin", "sbin", "lib", "lib64"):
            self.path(name).symlink_to(f"usr/{name}")
        self.path("var/run").symlink_to("../run")
        subprocess.run(["cp", "-a", "/etc", self.directory], check=True)
        for name in ("lnnode", "lntor", "systemd/system", "postgresql", "rc2.d", "rc3.d", "rc4.d", "rcS.d"):
            shutil.rmtree(self.path(f"etc/{name}"), ignore_errors=True)
        for name, text in {"fstab": "", "hostname": self.name, "machine-id": os.urandom(16).hex()}.items():
            self.path(f"etc/{name}").unlink(missing_ok=True)
            self.put(f"etc/{name}", f"{text}\n")
        units = self.path("etc/systemd/system")
        for name, text in SSH_UNITS.items():
            self.put(f"etc/systemd/system/{name}", text)
        for name in MASKED:
            (units / name).symlink_to("/dev/null")
        (units / "default.target").symlink_to("/lib/systemd/system/multi-user.target")
        wants = units / "multi-user.target.wants"
        wants.mkdir()
        (wants / "shell.socket").symlink_to("../shell.socket")
        for name in enabled:
            (wants / f"{name}.service").symlink_to(f"/lib/systemd/system/{name}.service")
        self.put("local/ssh", SSH, 0o755)
        if venv is not None:  # hard links: pip replaces files, and changes none
            subprocess.run(["cp", "-al", venv, self.path("opt/lnnode")], check=True)
            for name in ("lnnode", "lntor"):
                self.path(f"local/{name}").symlink_to(f"/opt/lnnode/bin/{name}")

    @property
    def init_pid(self) -> int | None:
        """None while it is powered off."""
        with contextlib.suppress(OSError, psutil.Error):
            listed = (Path(self._cgroup_file.read_text()) / "init.scope" / "cgroup.procs").read_text()
            for pid in map(int, listed.split()):
                status = Path(f"/proc/{pid}/status").read_text()
                if f"NSpid:\t{pid}\t1\n" in status:
                    return pid
        return None

    def power_on(self, *, outlives_us: bool) -> None:
        self.power_off()
        cgroup = own_cgroup() / self.host.namespace
        (cgroup / "init.scope").mkdir(parents=True)
        self._cgroup_file.write_text(str(cgroup))
        namespaces = ["unshare", "--mount", "--uts", "--ipc", "--pid", "--cgroup", "--fork", "--kill-child"]
        enter = f'echo $$ > {shlex.quote(str(cgroup))}/cgroup.procs; exec "$@"'
        argv = ["sh", "-ec", enter, "sh", *namespaces, "sh", "-c", BOOT, "sh", *CONFINED]
        places = {"ROOT": str(self.directory), "LAN": str(self._lan_directory), "NAME": self.name}
        log = self.directory.with_suffix(".log")
        self._started = start(self.host, argv, log, outlives_us=outlives_us, env={"PATH": PATH, **places})

    def await_boot(self) -> None:
        def state() -> str:
            assert self._started is None or self._started.poll() is None, self.directory.with_suffix(
                ".log"
            ).read_text()
            said = (
                self.init_pid and self.run("systemctl is-system-running --wait", check=False).stdout.strip()
            )
            return said if said in ("running", "degraded") else ""

        until(state, f"{self.name} has booted")

    def reboot(self, *, outlives_us: bool) -> None:
        """Its init shuts it down and exits, as in a container."""
        self.run("systemctl --no-block start reboot.target", check=False)
        until(lambda: self.init_pid is None, f"{self.name} has shut down")
        self.power_on(outlives_us=outlives_us)
        self.await_boot()

    def power_off(self) -> None:
        """At once: the kernel ends every process of a PID namespace with its init."""
        if pid := self.init_pid:
            os.kill(pid, signal.SIGKILL)
        if self._started is not None:
            self._started.kill()
            self._started.wait()
            self._started = None
        if self._cgroup_file.exists() and (cgroup := Path(self._cgroup_file.read_text())).exists():
            until(lambda: "populated 0" in (cgroup / "cgroup.events").read_text(), f"{self.name} is off")
            for place, _, _ in os.walk(cgroup, topdown=False):
                Path(place).rmdir()

    def destroy(self) -> None:
        self.power_off()
        shutil.rmtree(self.directory, ignore_errors=True)

    def socket(self, inside: str) -> str:
        """A path that is short enough for a Unix socket."""
        return f"/proc/{self.init_pid}/root{inside}"

    def run(self, script: str, *, check: bool = True) -> subprocess.CompletedProcess:
        """What an operator types; both streams are in stdout."""
        pid = self.init_pid
        assert pid, f"{self.name} is powered off"
        inside = ["nsenter", "--target", str(pid), "--mount", "--uts", "--ipc", "--net", "--pid"]
        done = subprocess.run(
            [*inside, *CONFINED, "bash", "-eo", "pipefail", "-c", f"cd\n{script}"],
            check=False,
            text=True,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=COMMAND_S,
            env={"PATH": PATH, "HOME": "/root"},
        )
        if check and done.returncode:
            journal = self.run("journalctl --no-pager -n 30", check=False).stdout
            raise AssertionError(f"{self.name}# {script}\n{done.stdout}\nstatus {done.returncode}\n{journal}")
        return done


class _Outliving(subprocess.Popen):
    def __del__(self) -> None:
        """No ResourceWarning: it is meant to go on."""


def start(host: Host, argv: list, log: Path, *, outlives_us: bool, **options) -> subprocess.Popen:
    """A process in the host's network namespace, which ends with the network at the latest."""
    tie = () if outlives_us else ("setpriv", "--pdeathsig", "KILL", "--")
    command = ["nsenter", f"--net=/run/netns/{host.namespace}", *tie, *map(str, argv)]
    with log.open("wb") as out:
        return (_Outliving if outlives_us else subprocess.Popen)(
            command, stdin=subprocess.DEVNULL, stdout=out, stderr=out, start_new_session=True, **options
        )
