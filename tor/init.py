"""`lntor init`: from a token to an onion service that is announced, backed up and reached through Tor.

Whatever can be checked is checked before the token is used up. Every step may be repeated.
"""

import os
import pwd
import re
import socket
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import yaml
from msgspec import Struct

from tor import admin, duplicate_check, handshake, joining, key_backup, keyfile, service, unit
from tor.config import Config, check, load, split_address
from tor.errors import PermanentError, TransientError
from tor.joining import LntorJoinToken, MembershipClient

Say = Callable[[str], None]
Picture = dict[str, Any]

TOR_USERS = ("debian-tor", "toranon", "tor", "_tor")
POLL_S = 0.2
REDIAL_S = 2.0
SETTLE_S = 2.0  # without a further upload: every directory has the descriptor
ANNOUNCE_S = 30.0
HEADING = (
    "# From `lntor init`. The targets are the cluster's frontends; `lntor config` lists every setting.\n"
)


class LntorInitOptions(Struct, frozen=True, kw_only=True):
    """The command's options; an empty one has its default."""

    name: str = ""
    user: str = ""
    control: str = ""
    directory: str = ""
    metrics: str = ""
    socks: str = ""
    key_backup: Path | None = None
    restore: Path | None = None
    start: bool = True
    dial: bool = True
    timeout_s: float = 300.0
    root: Path = Path("/")


def init(token_text: str, options: LntorInitOptions, say: Say) -> None:
    token = joining.parse_token(token_text) if token_text else None
    if options.socks and not options.socks.startswith("unix:"):
        split_address(options.socks, "--socks")
    path, user = options.root / "etc/lntor/tor.yaml", _user(options.user)
    config = _existing(path, options) if path.exists() else _checked(_settings(options))
    member = MembershipClient(Path(config.cluster.directory))
    _check_tor(config, say)
    if options.restore:
        key_backup.check_restorable(options.restore, Path(config.service.directory))
    unit_path = options.root / "etc/systemd/system" / unit.NAME
    for folder, mode in ((path.parent, 0o755), (unit_path.parent, 0o755), (member.directory, 0o700)):
        _make(folder, mode)
    has_joined_now = _join(member, token, options, config, say)
    _give(user, member.directory, *(member.directory / name for name in joining.FILES))
    if options.restore:
        _give(user, *key_backup.restore(options.restore, Path(config.service.directory)))
    if not path.exists():
        settings = _settings(options)
        # With circuit ids each client has limits of its own, but every target must expect a PROXY header.
        settings["service"]["export_circuit_id"] = all(
            each.proxy_listen for each in member.roster().frontends
        )
        keyfile.write_atomically(path, (HEADING + yaml.safe_dump(settings)).encode(), 0o644)
        say(f"wrote       {path}")
    config = load(path)
    is_unit_new = _write_unit(unit_path, unit.unit_text(config, path, user.pw_name), say)
    if _start(config, options, restart=has_joined_now or is_unit_new):
        _finish(config, member, options, say)
    else:
        say(f"not started: run `lntor run --config {path}` as {user.pw_name}, then `lntor init` again")


def _user(name: str) -> pwd.struct_passwd:
    users = {each.pw_name: each for each in pwd.getpwall()}
    found = next((users[each] for each in ((name,) if name else TOR_USERS) if each in users), None)
    if found is None:
        missing = f"--user: {name!r:.80} does not exist" if name else "Tor's user was not found"
        raise PermanentError(
            f"{missing}; install Tor (Debian: apt-get install tor), or name its user with --user"
        )
    if os.geteuid() not in (0, found.pw_uid):
        raise PermanentError(f"lntor init writes files for the user {found.pw_name}; run it as root")
    return found


def _settings(options: LntorInitOptions) -> dict[str, Any]:
    root = options.root
    return {
        "control": {"address": options.control or Config().control.address},
        "service": {"directory": options.directory or str(root / "var/lib/tor/lnsim")},
        "cluster": {"directory": str(root / "var/lib/lntor")},
        "admin": {"socket": str(root / "run/lntor/admin.sock"), "metrics": options.metrics},
    }


def _checked(settings: dict[str, Any]) -> Config:
    config = msgspec.convert(settings, Config)
    check(config)
    return config


def _existing(path: Path, options: LntorInitOptions) -> Config:
    """Load the existing configuration, which is kept since it may have been edited."""
    config = load(path)
    if not config.cluster.directory:
        raise PermanentError(
            f"{path}: was written by hand; move it away, and keep the address with --directory "
            f"{config.service.directory}"
        )
    present = {
        "--control": (options.control, config.control.address),
        "--directory": (options.directory, config.service.directory),
        "--metrics": (options.metrics, config.admin.metrics),
    }
    for option, (wanted, value) in present.items():
        if wanted and wanted != value:
            raise PermanentError(f"{option}: {path} has {value!r}; change it there")
    return config


def _check_tor(config: Config, say: Say) -> None:
    try:
        with service.connect(config, lambda _: None) as connection:
            say(f"tor         {connection.tor_version} at {config.control.address}")
    except TransientError as error:
        raise TransientError(f"{error}; start Tor, or name its control socket with --control") from error
    directory = Path(config.service.directory)
    keyfile.check_directory(directory)
    if not directory.parent.is_dir():
        raise PermanentError(
            f"--directory: {directory.parent} does not exist; name a place in Tor's DataDirectory"
        )


def _make(folder: Path, mode: int) -> None:
    """Create a directory and its parents, with modes that let Tor's user through whatever the umask."""
    try:
        for each in reversed([folder, *folder.parents]):
            if not each.exists():
                each.mkdir()
                each.chmod(mode if each == folder else 0o755)
    except OSError as error:
        raise PermanentError(f"{error.filename}: {error.strerror}; run `lntor init` as root") from error
    if not os.access(folder, os.W_OK):
        raise PermanentError(f"{folder}: is not writable; run `lntor init` as root")


def _give(user: pwd.struct_passwd, *paths: Path) -> None:
    for path in paths:
        if path.lstat().st_uid != user.pw_uid:
            os.lchown(path, user.pw_uid, user.pw_gid)


def _join(
    member: MembershipClient,
    token: LntorJoinToken | None,
    options: LntorInitOptions,
    config: Config,
    say: Say,
) -> bool:
    """Whether the token was used. A member that was removed, or whose certificate has expired, joins again."""
    if member.has_joined:
        try:
            roster = member.ask()
        except (PermanentError, TransientError) as error:
            if token is None:
                raise
            say(f"joining again: {error}")
        else:
            if token and not set(token.ca) & set(member.trusts()):
                raise PermanentError(
                    f"this host is {roster.name} of node {roster.node_id}, and the token names another CA; "
                    f"leave the token out, or first run `lnnode remove {roster.name}` there"
                )
            say(f"member      {roster.name} already; no token was used")
            return False
    if token is None:
        raise PermanentError(f"TOKEN: is missing; {joining.NEW_TOKEN}")
    name = (
        options.name or "tor-" + re.sub(r"[^A-Za-z0-9_-]", "-", socket.gethostname().partition(".")[0])[:60]
    )
    metrics = config.admin.metrics
    roster = member.join(token, name, split_address(metrics, "--metrics")[1] if metrics else 0)
    say(f"joined      node {roster.node_id} as {roster.name}")
    return True


def _write_unit(path: Path, text: str, say: Say) -> bool:
    """Whether it has changed."""
    if path.exists() and path.read_text() == text:
        return False
    keyfile.write_atomically(path, text.encode(), 0o644)
    say(f"wrote       {path}")
    return True


def _start(config: Config, options: LntorInitOptions, *, restart: bool) -> bool:
    """Whether lntor runs, or is about to."""
    was_running = _picture(config) is not None
    if not options.start or not (options.root / "run/systemd/system").is_dir():
        return was_running
    unit.systemctl("daemon-reload")
    unit.systemctl("enable", "--now", unit.NAME)
    if restart and was_running:
        unit.systemctl("restart", unit.NAME)
    return True


def _finish(config: Config, member: MembershipClient, options: LntorInitOptions, say: Say) -> None:
    deadline_s = time.monotonic() + options.timeout_s
    address = _await(config, deadline_s, "Tor does not serve yet", lambda seen: seen["serving"])["address"]
    host = address.rpartition(":")[0]
    directory = Path(config.service.directory)
    if config.service.mode == "directory":
        copy = key_backup.back_up(directory, options.key_backup or options.root / "var/backups/lntor", host)
        say(f"key backup  {copy}; copy it off this host, and keep it secret")
    else:
        say(f"key backup  none in ephemeral mode; copy {config.service.key_file} yourself")
    if config.service.announce:
        soon_s = min(deadline_s, time.monotonic() + ANNOUNCE_S)
        _await(config, soon_s, "the address is not announced", lambda seen: seen["backend"]["announced"])
        say("announced   yes; peers learn it once the node has a public channel")
    else:
        say("announced   no, by service.announce")
    node_id = member.roster().node_id
    say(f"reached     {_reach(config, host, bytes.fromhex(node_id), options, deadline_s)}")
    say(f"address     {node_id}@{address}")


def _reach(config: Config, host: str, node_id: bytes, options: LntorInitOptions, deadline_s: float) -> str:
    if not options.dial:
        return "not checked (--no-check)"
    if not (socks := options.socks or duplicate_check.socks_address(config)):
        return "not checked: this Tor has no SocksPort; name one with --socks"
    if config.service.authorized_clients:
        return "not checked: only authorized clients can connect"
    if not _await(config, deadline_s, "lntor does not answer", lambda _: True)["targets"]:
        return "not checked: no frontend has joined; run `lntor init` again when one has"

    def is_published(seen: Picture) -> bool:
        # A client that asks a directory too early does not ask it again for a quarter of an hour.
        if seen["published_ago_s"] is None:
            return keyfile.has_served(Path(config.service.directory), host.removesuffix(".onion"))
        return bool(seen["published_ago_s"] >= SETTLE_S)

    _await(config, deadline_s, "the descriptor is not published", is_published)
    while True:
        try:
            with duplicate_check.dial(socks, host, config.service.port) as stream:
                if handshake.is_node(stream, node_id):
                    return "yes: the node answered a BOLT 8 handshake through Tor"
            why = "a frontend closed the connection during the handshake; see its log"
        except OSError as error:
            why = error.strerror or str(error)
        if time.monotonic() > deadline_s:
            raise TransientError(f"{host} was not reached through {socks}: {why}; see `lntor check`")
        time.sleep(REDIAL_S)


def _picture(config: Config) -> Picture | None:
    try:
        return admin.call(config.admin.socket, "GET", "/status")
    except TransientError:
        return None


def _await(config: Config, deadline_s: float, what: str, condition: Callable[[Picture], bool]) -> Picture:
    while (seen := _picture(config)) is None or not condition(seen):
        if time.monotonic() > deadline_s:
            why = "lntor does not run" if seen is None else seen["problem"] or seen["backend"]["problem"]
            raise TransientError(
                f"{what}: {why or 'timed out'}; see `lntor check` and `journalctl -u lntor`, then run "
                "`lntor init` again"
            )
        time.sleep(POLL_S)
    return seen
