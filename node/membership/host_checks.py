"""A backend's name in the cluster, and the checks that settings work on its host."""

import asyncio
import os
import re
import socket
import subprocess
import tempfile
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from node.channel.static_backup import unpack
from node.config.features import FeaturesConfig
from node.config.model import BackendConfig
from node.config.scope import DEFAULTS, LIVE, is_within, with_values
from node.config.stored import NEEDS_HOST, SOLE, LeaderApiInfo, SettingsProposal
from node.errors import Invalid, MalformedMessage, Refused
from node.inputs.addresses import expand_home
from node.membership.files import read_member
from node.membership.start_problem import StartProblem
from node.runtime.backup_command import BackupCommand
from node.runtime.runtime import Runtime

SHELL_TIMEOUT_S = 5.0
START_CHECK_TIMEOUT_S = 5.0
TRIAL_TIMEOUT_S = 20.0
MAX_BACKUP_BYTES = 1 << 28
_PROGRAM = re.compile(r"\s*([\w./-]+)(?:\s|$)")

# The checks that a starting backend makes of its bitcoind. Raises Refused if that does not answer.
StartCheck = Callable[[BackendConfig], Awaitable[list[StartProblem]]]


def backend_name(config: BackendConfig) -> str:
    if not config.database:
        return SOLE
    if not config.cluster.is_managed:
        return f"{socket.gethostname()}:{config.directory}"
    member = read_member(config.cluster.path)
    return member.name if member else config.cluster.name or "backend"


def own_api(config: BackendConfig) -> LeaderApiInfo:
    return LeaderApiInfo(
        socket.gethostname(),
        config.api_address,
        bool(config.api_password),
        config.api_tls,
        config.link_address,
    )


class HostChecks:
    """Every change of the node's settings passes these on each backend, wherever it comes from."""

    def __init__(
        self, runtime: Runtime, file: BackendConfig, backup_secret: bytes, start_check: StartCheck | None
    ) -> None:
        """`file`: this backend's own configuration. Without `start_check`, bitcoind is not asked."""
        self._runtime = runtime
        self._file = file
        self._place = f"on {backend_name(file)}"
        self._backup_secret = backup_secret
        self._start_check = start_check
        self._command = BackupCommand()

    async def check(self, proposal: SettingsProposal) -> None:
        """Raises Invalid. The trial backup comes last, since it has effects."""
        config = await self._runtime.run_blocking("settings", partial(self._checked_config, proposal))
        try:
            if not all(is_within(key, *LIVE) for key in proposal.keys):
                await self._check_start(config, proposal)
            if (
                proposal.backup
                and config.channel_backup.command
                and "channel_backup.command" in proposal.keys
            ):
                await self._try_command(config.channel_backup.command, proposal.backup)
        except Refused as error:
            raise Invalid(f"{self._place}: {error}") from error

    def stop(self) -> None:
        self._command.stop()

    def _checked_config(self, proposal: SettingsProposal) -> BackendConfig:
        try:
            config = with_values(self._file, proposal.values, self._place)
        except Refused as error:
            raise Invalid(str(error)) from error
        if unknown := [key for key in proposal.keys if key not in DEFAULTS]:
            raise Invalid(f"{self._place}: {unknown[0]}: its release lacks this setting; upgrade it first")
        backup = config.channel_backup
        try:
            if backup.file and "channel_backup.file" in proposal.keys:
                _check_file(backup.file, self._backup_secret)
            if backup.command and "channel_backup.command" in proposal.keys:
                _check_command(backup.command)
        except Invalid as error:
            raise Invalid(f"{self._place}: {error}") from error
        return config

    async def _check_start(self, config: BackendConfig, proposal: SettingsProposal) -> None:
        """A problem that is there without the change too is no reason to refuse it: it must not block a repair."""
        try:
            problems = await self._start_problems(config)
        except Refused as error:
            needs_bitcoind = (key for key in proposal.keys if key in NEEDS_HOST and key != "tor.only")
            for key in () if proposal.is_forced else needs_bitcoind:
                if proposal.values.get(key, DEFAULTS[key]) == NEEDS_HOST[key]:
                    raise Refused(
                        f"{key}: cannot be checked: {error}; repeat this once bitcoind answers, or add --force"
                    ) from error
            return
        present = []
        if problems:
            with suppress(Refused):
                present = await self._start_problems(with_values(self._file, proposal.stored, self._place))
        if new := [problem for problem in problems if problem not in present]:
            raise Refused(f"it could not start with this change of {', '.join(proposal.keys)}: {new[0]}")

    async def _start_problems(self, config: BackendConfig) -> list[StartProblem]:
        """Those that waiting does not end. Raises Refused."""
        if self._start_check is None:
            return []
        try:
            async with asyncio.timeout(START_CHECK_TIMEOUT_S):
                return [problem for problem in await self._start_check(config) if not problem.is_passing]
        except TimeoutError:
            raise Refused(f"bitcoind did not answer within {START_CHECK_TIMEOUT_S:g} s") from None

    async def _try_command(self, command: str, backup: bytes) -> None:
        try:
            await self._runtime.run_blocking(
                "settings", partial(self._command.run, command, backup, TRIAL_TIMEOUT_S)
            )
        except Refused as error:
            raise Refused(
                f"a trial backup failed: {error}; make it work as the backend's user there"
            ) from error

    async def obstacles(self) -> dict[str, str] | None:
        """By key of NEEDS_HOST, why this backend cannot start with that value. None if bitcoind cannot tell."""
        if self._start_check is None:
            return None
        easy = replace(self._file, assume_channels_valid=True, features=FeaturesConfig())
        probes = {
            "assume_channels_valid": replace(easy, assume_channels_valid=False),
            "features.zero_fee_commitments": replace(
                easy, features=FeaturesConfig(zero_fee_commitments=True)
            ),
        }
        try:
            if await self._start_problems(easy):  # such as another network, which hides the rest
                return None
            by_key = {key: await self._start_problems(config) for key, config in probes.items()}
        except Refused:
            return None
        reasons = {key: str(problems[0]) for key, problems in by_key.items() if problems}
        try:
            with_values(self._file, {"tor.only": True, "tor.socks": "127.0.0.1:9050"}, "its file")
        except Refused as error:
            reasons["tor.only"] = str(error)
        return reasons


def _check_file(name: str, backup_secret: bytes) -> None:
    """Refuse an existing file that is not our backup: the backend would rename it, even the seed or the database."""
    field = f"channel_backup.file: {name!r:.200}"
    path = expand_home(name, "channel_backup.file")
    if "\0" in name or not path.is_absolute():
        raise Invalid(f"{field} is not an absolute path; begin it with /")
    try:
        with tempfile.NamedTemporaryFile(dir=path.parent, buffering=0) as trial:
            trial.write(b"trial backup")
            os.fsync(trial.fileno())
    except OSError as error:
        raise Invalid(
            f"{field}: the backend cannot write to its directory ({error.strerror}); create it, or choose another"
        ) from error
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
