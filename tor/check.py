"""`lntor check`: diagnoses this host's tor and suggests fixes. It changes nothing."""

import asyncio
import os
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from tor import admin, backend, duplicate_check, following, joining, keyfile, service, service_options
from tor.config import Config, TargetConfig, password
from tor.control import ControlConnection, TorCommandError
from tor.errors import PermanentError, TransientError
from tor.offload import run_in_thread
from tor.probe import probe
from tor.service_state import ELSEWHERE
from tor.torrc import outside_profile, target_path

GOOD, WARNING, BAD = "ok", "warning", "BAD"
PROFILE = "system_tor"
LOCAL_PROFILE = Path("/etc/apparmor.d/local/system_tor")
MAX_ASKS = 8


class TorFinding(Struct, frozen=True):
    """`level` is one of ok, warning, BAD."""

    level: str
    about: str
    text: str


async def findings(config: Config) -> list[TorFinding]:
    """All findings, in the order in which an operator should fix them."""
    found = [*_key(config)]
    if config.cluster.directory:
        config, of_cluster = await _cluster(config)
        found += of_cluster
    limit_s = MAX_ASKS * config.control.timeout_s + duplicate_check.FETCH_S
    try:
        found += await run_in_thread(partial(_tor, config), limit_s)
    except (PermanentError, TransientError, TimeoutError) as error:
        found.append(TorFinding(BAD, "control", str(error) or "tor took too long"))
    checks = await asyncio.gather(*(probe(target, config.check.timeout_s) for target in config.targets))
    for target, (ok, why) in zip(config.targets, checks, strict=True):
        text = "answers" if ok else f"{why}; {_remedy(target)}"
        found.append(TorFinding(GOOD if ok else BAD, f"target {target.address}", text))
    return found + await _backends(config)


async def _cluster(config: Config) -> tuple[Config, list[TorFinding]]:
    """With the targets that the leader names, or else the last ones known."""
    member = joining.MembershipClient(Path(config.cluster.directory))
    try:
        roster = await run_in_thread(member.ask, joining.LIMIT_S)
        found = [TorFinding(GOOD, "cluster", f"member {roster.name} of node {roster.node_id}")]
    except (PermanentError, TransientError, TimeoutError) as error:
        roster = member.roster()
        found = [TorFinding(BAD, "cluster", str(error) or "the backend took too long")]
    targets, skipped = following.targets_of(roster, config.service)
    found += [
        TorFinding(WARNING, f"frontend {name}", f"is no target: {why}") for name, why in skipped.items()
    ]
    if not targets:
        found.append(
            TorFinding(BAD, "targets", "there are none; add a frontend with `lnnode token --role frontend`")
        )
    return replace(config, targets=targets), found


def _remedy(target: TargetConfig) -> str:
    if target.health:
        return f"`curl {target.health}` says more; start or fix this frontend, or take it out of targets"
    return "start this frontend, or take it out of targets"


async def _backends(config: Config) -> list[TorFinding]:
    """Check every backend, so that a standby's wrong password is found before it leads."""
    settings, announce = config.backend, config.service.announce
    found, silent = [], []
    for api in settings.apis:
        about = f"backend {api}"
        try:
            await run_in_thread(
                partial(backend.ask, settings, api, announce=announce), backend.limit_s(settings)
            )
        except PermanentError as error:
            found.append(TorFinding(BAD, about, _without(api, error)))
        except (TransientError, TimeoutError) as error:
            silent.append((about, _without(api, error) or "took too long"))
        else:
            what = "takes the address" if announce else "is told that nothing is announced"
            found.append(TorFinding(GOOD, about, what))
    level, hint = BAD, "start it, or fix backend.api or the firewall"
    if found:  # one of them is there
        level, hint = WARNING, "expected for a standby"
    return found + [TorFinding(level, about, f"{why}; {hint}") for about, why in silent]


def _without(api: str, error: Exception) -> str:
    return str(error).removeprefix(f"{api}: ")


def _key(config: Config) -> Iterator[TorFinding]:
    settings = config.service
    try:
        if settings.mode == "directory":
            directory = Path(settings.directory)
            keyfile.check_directory(directory)
            address = keyfile.address_in(directory)
            yield TorFinding(
                GOOD, "key", f"{address}.onion" if address else f"tor will make one in {directory}"
            )
            parent = directory.parent
            if not directory.exists() and not os.access(parent, os.W_OK | os.X_OK):
                yield TorFinding(
                    BAD, "key", f"{parent}: this user can't write there; run lntor as tor's user"
                )
        else:
            key = keyfile.read_key(Path(settings.key_file))
            yield TorFinding(
                GOOD, "key", f"in {settings.key_file}" if key else f"will be made in {settings.key_file}"
            )
    except PermanentError as error:
        yield TorFinding(BAD, "key", str(error))


def _tor(config: Config) -> list[TorFinding]:
    control = config.control
    with ControlConnection(
        control.address,
        timeout_s=control.timeout_s,
        password=password(control),
        cookie_file=control.cookie_file,
    ) as connection:
        found = [TorFinding(GOOD, "control", f"{control.address}, authenticated by {connection.method}")]
        for check in (_version, _modes, _bootstrap, _clock, _reach, _twin, _elsewhere):
            found += check(connection, config)
        return found


def _version(connection: ControlConnection, config: Config) -> Iterator[TorFinding]:
    try:
        service.check_version(connection.tor_version, config.service)
    except PermanentError as error:
        yield TorFinding(BAD, "version", str(error))
    else:
        yield TorFinding(GOOD, "version", f"tor {connection.tor_version}")
    if connection.get_info("status/version/current") in ("obsolete", "unrecommended"):
        yield TorFinding(WARNING, "version", "the network advises against this version; upgrade tor")


def _modes(connection: ControlConnection, config: Config) -> Iterator[TorFinding]:
    try:
        service.check_single_hop(connection, config.service)
    except PermanentError as error:
        yield TorFinding(BAD, "anonymity", str(error))
    else:
        if config.service.single_hop_mode:
            yield TorFinding(WARNING, "anonymity", "single hop mode: this service is NOT ANONYMOUS")
    if ("Sandbox", "1") in connection.get_conf("Sandbox") and config.service.mode == "directory":
        yield TorFinding(
            BAD, "sandbox", "tor's Sandbox 1 allows no new service; Sandbox 0, or `lntor torrc --service`"
        )


def _bootstrap(connection: ControlConnection, config: Config) -> Iterator[TorFinding]:
    words = connection.get_info("status/bootstrap-phase")
    percent = words.partition("PROGRESS=")[2].split(" ")[0]
    if percent == "100":
        yield TorFinding(GOOD, "bootstrap", "tor is connected to its network")
    else:
        summary = words.partition('SUMMARY="')[2].partition('"')[0]
        yield TorFinding(
            BAD,
            "bootstrap",
            f"at {percent} % ({summary}); wait, or look at tor's log, the firewall, the clock",
        )


def _clock(connection: ControlConnection, config: Config) -> Iterator[TorFinding]:
    """Check the clock: tor rejects a future or expired consensus, and a wrong clock silently breaks descriptors."""
    try:
        begin, end = (
            datetime.strptime(connection.get_info(f"consensus/{which}"), "%Y-%m-%d %H:%M:%S")
            .replace(tzinfo=UTC)
            .timestamp()
            for which in ("valid-after", "valid-until")
        )
    except (TorCommandError, ValueError):
        yield TorFinding(WARNING, "clock", "tor has no consensus yet to compare the clock with")
        return
    if begin <= time.time() <= end:
        yield TorFinding(GOOD, "clock", "within the consensus")
    else:
        yield TorFinding(
            BAD, "clock", "outside the consensus' time; set the clock (timedatectl set-ntp true)"
        )


def _reach(connection: ControlConnection, config: Config) -> Iterator[TorFinding]:
    """Whether tor itself may reach Unix sockets: AppArmor and systemd hide places that we can see."""
    process = Path("/proc") / connection.get_info("process/pid")
    for target in config.targets:
        if not target.address.startswith("unix:"):
            continue
        path = target_path(target)
        if outside_profile(target) and _confined(process) and not _allowed(path):
            line = f"put '{path} rw,' into {LOCAL_PROFILE}, then apparmor_parser -r /etc/apparmor.d/{PROFILE}"
            yield TorFinding(BAD, f"target {target.address}", f"AppArmor keeps tor from it; {line}")
        elif Path(path).exists() and _hidden(process, path):
            text = "systemd hides it from tor (PrivateTmp, ProtectHome); use a path in /run"
            yield TorFinding(BAD, f"target {target.address}", text)


def _twin(connection: ControlConnection, config: Config) -> Iterator[TorFinding]:
    """Check for a duplicate service in this tor. Not in ephemeral mode, where a running lntor would look like one."""
    if config.service.mode == "directory":
        try:
            service.refuse_duplicate(connection, config.service, connection.get_conf("HiddenServiceOptions"))
        except TransientError as error:
            yield TorFinding(BAD, "key", str(error))


def _elsewhere(connection: ControlConnection, config: Config) -> Iterator[TorFinding]:
    """Check whether another tor serves the same key, by the HSDirs and by what a running lntor has seen."""
    if config.service.mode != "directory":
        yield from _told_by_lntor(config)
        return
    directory = Path(config.service.directory)
    address = keyfile.address_in(directory)
    if address is None:
        return
    try:
        options = connection.get_conf("HiddenServiceOptions")
        if service_options.ports_of(options, config.service.directory) is not None:
            told = [*_told_by_lntor(config)]
            yield from told
            if not told and duplicate_check.is_served_elsewhere(config, address):
                yield TorFinding(BAD, "key", ELSEWHERE)
        elif duplicate_check.fetch_descriptor(config, address).found is not None and not keyfile.has_served(
            directory, address
        ):
            yield TorFinding(
                WARNING, "key", "published lately, not from this host: is another tor still serving it?"
            )
    except TransientError as error:
        yield TorFinding(WARNING, "key", f"whether another tor serves it could not be seen: {error}")


def _told_by_lntor(config: Config) -> Iterator[TorFinding]:
    try:
        ago_s = admin.call(config.admin.socket, "GET", "/status")["served_elsewhere_ago_s"]
    except (PermanentError, TransientError):  # none runs, or we lack permission
        return
    if ago_s is not None and ago_s < duplicate_check.PUBLISHED_AGAIN_S:
        yield TorFinding(BAD, "key", f"{ELSEWHERE} (seen {ago_s:.0f} s ago)")


def _confined(process: Path) -> bool:
    try:
        return (process / "attr/current").read_text().startswith(PROFILE)
    except OSError:
        return False


def _allowed(path: str) -> bool:
    try:
        lines = LOCAL_PROFILE.read_text().splitlines()
    except OSError:
        return False
    return any(line.strip().startswith(path) for line in lines)


def _hidden(process: Path, path: str) -> bool:
    try:
        return not (process / "root" / path.lstrip("/")).exists()
    except OSError:
        return False
