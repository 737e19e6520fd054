"""A backend's name in the cluster, and the check that proposed settings would work on its host."""

import os
import re
import socket
import subprocess

from node.channel.static_backup import unpack
from node.errors import Invalid, MalformedMessage, Refused
from node.inputs.addresses import expand_home
from node.runtime.config.model import BackendConfig
from node.runtime.config.scope import DEFAULTS, with_values
from node.runtime.config.stored import LeaderApiInfo, SettingsProposal
from node.runtime.membership.files import read_member

SOLE = "this backend"  # on SQLite
SHELL_TIMEOUT_S = 5.0
MAX_BACKUP_BYTES = 1 << 28
_PROGRAM = re.compile(r"\s*([\w./-]+)(?:\s|$)")


def backend_name(config: BackendConfig) -> str:
    if not config.database:
        return SOLE
    if not config.cluster.is_managed:
        return f"{socket.gethostname()}:{config.directory}"
    member = read_member(config.cluster.path)
    return member.name if member else config.cluster.name or "backend"


def own_api(config: BackendConfig) -> LeaderApiInfo:
    return LeaderApiInfo(socket.gethostname(), config.api_address, bool(config.api_password), config.api_tls)


def check_proposal(
    config: BackendConfig, proposal: SettingsProposal, backend: str, backup_secret: bytes
) -> None:
    """Check that proposed settings work on this host, whose file gave `config`. Blocks. Raises Invalid."""
    try:
        wanted = with_values(config, proposal.values, f"on {backend}").channel_backup
    except Refused as error:
        raise Invalid(str(error)) from error
    if unknown := [key for key in proposal.keys if key not in DEFAULTS]:
        raise Invalid(f"on {backend}: {unknown[0]}: its release lacks this setting; upgrade it first")
    try:
        if wanted.file and "channel_backup.file" in proposal.keys:
            _check_file(wanted.file, backup_secret)
        if wanted.command and "channel_backup.command" in proposal.keys:
            _check_command(wanted.command)
    except Invalid as error:
        raise Invalid(f"on {backend}: {error}") from error


def _check_file(name: str, backup_secret: bytes) -> None:
    """Refuse an existing file that is not our backup: the backend would rename it, even the seed or the database."""
    field = f"channel_backup.file: {name!r:.200}"
    path = expand_home(name, "channel_backup.file")
    if "\0" in name or not path.is_absolute():
        raise Invalid(f"{field} is not an absolute path; begin it with /")
    if not (os.path.isdir(path.parent) and os.access(path.parent, os.W_OK | os.X_OK)):  # noqa: PTH112 - never raises
        raise Invalid(f"{field}: the backend cannot write to its directory; create it, or choose another")
    if not os.path.lexists(path):
        return
    try:
        is_file = path.is_file() and path.stat().st_size <= MAX_BACKUP_BYTES
        unpack(backup_secret, path.read_bytes() if is_file else b"")
    except (OSError, MalformedMessage) as error:
        raise Invalid(f"{field} exists and is no channel backup of this node; name a new file") from error


def _check_command(command: str) -> None:
    """Check the command's syntax and that its program exists, without running it."""
    field = f"channel_backup.command: {command!r:.80}"
    if "\0" in command or not _shell_accepts("-n", "-c", command):
        raise Invalid(f"{field} is not valid for /bin/sh; check its quotes")
    if (program := _PROGRAM.match(command)) and not _shell_accepts("-c", 'command -v -- "$0"', program[1]):
        raise Invalid(f"{field}: {program[1]} is not found; install it, or give its full path")


def _shell_accepts(*arguments: str) -> bool:
    try:
        done = subprocess.run(  # noqa: S603 - it only parses, or looks a name up
            ["/bin/sh", *arguments], check=False, capture_output=True, timeout=SHELL_TIMEOUT_S
        )
    except (OSError, subprocess.TimeoutExpired):
        return False
    return done.returncode == 0
