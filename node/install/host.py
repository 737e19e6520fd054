"""Creates users, directories and files on the host that is being set up, and finds its addresses."""

import fcntl
import grp
import ipaddress
import os
import pwd
import shutil
import socket
import struct
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from node.config.default_files import SYSTEM_DIRECTORY, USER_DIRECTORY
from node.errors import Refused

SYSTEM_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
COMMAND_S = 300  # stopping a frontend takes its drain
SIOCGIFADDR = 0x8915
IFREQ_ADDRESS = slice(20, 24)
# Bridges of containers and virtual machines: other hosts cannot reach their addresses.
LOCAL_INTERFACES = ("lo", "docker", "br-", "virbr", "veth", "cni", "podman", "lxc", "lxd")


class InstallHost:
    """Root installs system-wide. Other users, and root with `directory`, get one directory and no user or unit."""

    def __init__(self, directory: Path | None = None) -> None:
        self.is_system = directory is None and os.geteuid() == 0
        own = (directory or USER_DIRECTORY).expanduser().absolute()
        self.config_directory = SYSTEM_DIRECTORY if self.is_system else own

    def make_user(self, name: str, home: Path) -> None:
        if not self.is_system:
            return
        with suppress(KeyError):
            pwd.getpwnam(name)
            return
        try:
            group = ["--gid", str(grp.getgrnam(name).gr_gid)]
        except KeyError:
            group = ["--user-group"]
        shell = shutil.which("nologin", path=SYSTEM_PATH) or "/bin/false"
        run(
            "useradd", "--system", *group, "--no-create-home", "--home-dir", str(home), "--shell", shell, name
        )

    def make_directory(self, path: Path, user: str = "") -> None:
        """Private to `user`; without one, or for missing parents, readable by all."""
        if not path.parent.is_dir():
            self.make_directory(path.parent)
        is_new = not path.is_dir()
        path.mkdir(mode=0o700, exist_ok=True)
        if self.is_system and user:
            _give(path, pwd.getpwnam(user))
        elif self.is_system and is_new:
            path.chmod(0o755)  # whatever root's umask is

    def write(self, path: Path, text: str, user: str = "") -> None:
        """Atomic and durable. Private to `user`; without one, readable by all."""
        draft = path.with_name(f".{path.name}.new")
        draft.unlink(missing_ok=True)
        with open(
            draft, "x", encoding="utf-8", opener=lambda name, flags: os.open(name, flags, 0o600)
        ) as file:
            if not user:
                os.fchmod(file.fileno(), 0o644)
            elif self.is_system:
                entry = pwd.getpwnam(user)
                os.fchown(file.fileno(), entry.pw_uid, entry.pw_gid)
            file.write(text)
            file.flush()
            os.fsync(file.fileno())
        draft.rename(path)
        folder = os.open(path.parent, os.O_RDONLY)
        try:
            os.fsync(folder)
        finally:
            os.close(folder)

    @contextmanager
    def acting_as(self, user: str) -> Iterator[None]:
        """For work in a user's directory: files become that user's, and its symbolic links cannot mislead root."""
        if not self.is_system:
            yield
            return
        entry, gid = pwd.getpwnam(user), os.getegid()
        os.setegid(entry.pw_gid)
        os.seteuid(entry.pw_uid)
        try:
            yield
        finally:
            os.seteuid(0)
            os.setegid(gid)

    def process_options(self, user: str) -> dict[str, Any]:
        """For `subprocess`: the user, groups and bare environment that a unit has."""
        if not self.is_system:
            return {"stdin": subprocess.DEVNULL}
        entry = pwd.getpwnam(user)
        return {
            "stdin": subprocess.DEVNULL,
            "user": entry.pw_uid,
            "group": entry.pw_gid,
            "extra_groups": os.getgrouplist(user, entry.pw_gid),
            "cwd": "/",
            "umask": 0o077,
            "env": {"PATH": SYSTEM_PATH, "HOME": entry.pw_dir, "USER": user},
        }

    def succeeds(self, user: str, argv: Sequence[str | Path]) -> bool:
        options = self.process_options(user)
        try:
            return subprocess.run(argv, check=False, capture_output=True, **options).returncode == 0  # noqa: S603 - our own words
        except OSError:
            return False


def _give(directory: Path, user: pwd.struct_passwd) -> None:
    """Chown a directory to the user. A symlink that the user could have made is refused: it could point anywhere."""
    is_exposed = directory.parent.stat().st_uid == user.pw_uid
    if is_exposed and directory.is_symlink():
        raise Refused(f"{directory}: is a symbolic link that {user.pw_name} could have made; remove it")
    handle = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | (os.O_NOFOLLOW if is_exposed else 0))
    try:
        os.fchown(handle, user.pw_uid, user.pw_gid)
        os.fchmod(handle, 0o700)
    finally:
        os.close(handle)


def program_path(program: str, package: str = "") -> str:
    """Raises Refused."""
    found = shutil.which(program) or shutil.which(program, path=SYSTEM_PATH)
    if found is None and program in ("useradd", "systemctl"):
        raise Refused(
            f"{program} is not installed; install it, or use --dir to set up without users and units"
        )
    if found is None:
        raise Refused(f"{program} is not installed; on Debian: apt-get install {package or program}")
    return found


def run(program: str, *arguments: str) -> str:
    """Run a system command and return its output. Raises Refused with what it printed."""
    argv, shown = [program_path(program), *arguments], " ".join((program, *arguments))
    try:
        done = subprocess.run(argv, check=False, capture_output=True, text=True, timeout=COMMAND_S)  # noqa: S603 - our own words
    except subprocess.TimeoutExpired:
        raise Refused(f"{shown}: did not end within {COMMAND_S} s") from None
    if done.returncode:
        raise Refused(f"{shown}: {(done.stderr or done.stdout).strip()}")
    return done.stdout


def own_addresses() -> list[str]:
    """The IPv4 addresses at which other hosts may reach this one: the private ones, if it has any."""
    found = []
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        for _, name in socket.if_nameindex():
            if not name.startswith(LOCAL_INTERFACES):
                with suppress(OSError):  # it has no address
                    answer = fcntl.ioctl(probe, SIOCGIFADDR, struct.pack("256s", name.encode()))
                    found.append(socket.inet_ntoa(answer[IFREQ_ADDRESS]))
    return [each for each in found if not is_public(each)] or found


def is_public(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_global
    except ValueError:  # a name
        return False


def bindable(host: str) -> str:
    """`host` if it is a local address; behind NAT or a DNS name, the wildcard address."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return any_address(host)
    return any_address(host) if bind_error(host, 0) else host


def any_address(like: str) -> str:
    return "::" if ":" in like else "0.0.0.0"  # noqa: S104 - peers come from anywhere


def bind_error(host: str, port: int) -> int | None:
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind((host, port))
    except OSError as error:
        return error.errno
    return None
