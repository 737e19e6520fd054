"""Exchanging a token for a certificate, for a member of any role. Repeating it resumes where it stopped."""

import hashlib
import re
import shutil
import socket
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from msgspec import Struct

from node.config.balancer import BalancerConfig
from node.config.loading import load
from node.config.model import BackendConfig, FrontendConfig
from node.config.section import ConfigSection
from node.config.tower import TowerConfig
from node.errors import ErrorCode, Refused
from node.install import moving, seed
from node.install.host import InstallHost, bindable
from node.install.ports import PEER
from node.install.service import ServiceInstaller, say
from node.membership import backups, joining
from node.membership.files import read_member, required_roster
from node.membership.join_protocol import JoinToken, MemberPorts

CLUSTER = "cluster"  # below a member's state directory
TOKEN_HASH = "joined-with"  # noqa: S105 - a file's name
MAX_HOST_NAME = 60  # a member's name has at most 64 characters, and frontends get a number
KINDS: dict[str, type[ConfigSection]] = {
    "backend": BackendConfig,
    "frontend": FrontendConfig,
    "balancer": BalancerConfig,
    "tower": TowerConfig,
}


class JoinOptions(Struct, frozen=True, kw_only=True):
    """The flags of `lnnode join`. An empty one was not given."""

    name: str = ""
    address: str = ""
    listen: str = ""
    port: int = PEER
    is_admin_local: bool = False
    database: str = ""
    bitcoind: dict[str, str] = {}
    start: bool = True
    wait_s: float = 0.0
    firewall: bool | None = None  # None: as the cluster says


def enrol(
    service: ServiceInstaller, token: JoinToken, name: str, options: JoinOptions, ports: MemberPorts
) -> joining.JoinResponse:
    """An earlier membership is replaced only once the new one exists."""
    host, final = service.host, service.directory / CLUSTER
    is_rejoining = service.config.exists()
    if is_rejoining:
        _check_replaceable(service, options)
    service.prepare()
    place = final.with_suffix(".new") if is_rejoining else final
    with host.acting_as(service.user):
        if not is_rejoining and (place / backups.DIRECTORY).is_dir():  # only its configuration is gone
            raise Refused(
                f"{place / backups.DIRECTORY} holds static channel backups; move it away, or choose another --name"
            )
        if not is_for(place, token):  # otherwise it has the key with which the token may be presented again
            shutil.rmtree(place, ignore_errors=True)
            place.mkdir(mode=0o700)
            (place / TOKEN_HASH).write_text(_hash_of(token))
        # A reusable token admits only the address that the call comes from.
        is_local = token.reusable and options.address and bindable(options.address) == options.address
        joined = joining.join(token, place, name, options.address, ports, options.address if is_local else "")
    say(f"joined the node {joined.roster.node_id} as {name}")
    for warning in joined.warnings:
        say(f"warning: {warning}")
    if joined.seed:
        seed.write(service, service.directory, bytes.fromhex(joined.seed))
    if is_rejoining:
        service.stop()
        with host.acting_as(service.user):
            if (kept := final / backups.DIRECTORY).is_dir():  # after a recovery, they may be the only ones
                shutil.copytree(kept, place / backups.DIRECTORY, dirs_exist_ok=True)
            shutil.rmtree(final, ignore_errors=True)
            place.rename(final)
    return joined


def _check_replaceable(service: ServiceInstaller, options: JoinOptions) -> None:
    """A member that was removed, or whose certificate has expired, joins again and keeps its configuration."""
    config: Any = load(KINDS[service.kind], service.config, {})
    if config.cluster.directory != str(service.directory / CLUSTER):
        raise Refused(
            f"{service.config} was not written by `lnnode init` or `lnnode join`; move it away first"
        )
    _check_no_overrides(service, options)
    try:
        with service.host.acting_as(service.user):
            roster = joining.sync(service.directory / CLUSTER)
    except Refused:
        return
    raise Refused(f"{service.config} is that of the member {roster.name} already; the token is still unused")


def _check_no_overrides(service: ServiceInstaller, options: JoinOptions) -> None:
    if service.kind in ("backend", "tower"):
        config: Any = load(KINDS[service.kind], service.config, {})
        others = [
            f"bitcoind.{key}"
            for key, value in options.bitcoind.items()
            if getattr(config.bitcoind, key, None) != value
        ]
        others += ["database"] if options.database and options.database != config.database else []
        if others:
            raise Refused(
                f"{service.config} exists with another {', '.join(others)}; edit it there, or leave the flag out"
            )


def has_used(service: ServiceInstaller, token: JoinToken, options: JoinOptions) -> bool:
    if not (service.config.exists() and is_for(service.directory / CLUSTER, token)):
        return False
    _check_no_overrides(service, options)
    if token.reusable and _must_rejoin(service):
        return False
    say(f"this host has joined with this token; keeping {service.config}")
    if options.address:
        _follow_address(service, options.address)
    return True


def _follow_address(service: ServiceInstaller, address: str) -> None:
    """Raises Refused for a member that cannot move there."""
    with service.host.acting_as(service.user):
        roster = required_roster(service.directory / CLUSTER)
        config = load(FrontendConfig, service.config, {}) if service.kind == "frontend" else None
        is_local = bindable(address) == address
        known = roster.host or (moving.private_host(config) if config and is_local else address)
        if known == address:
            return
        if config is None:
            raise Refused(
                f"--address: is {address}, and this {service.kind} has joined at {known}; run `lnnode remove "
                f"{roster.name}`, correct {service.config}, and join with a new token"
            )
        moving.move_to(config, address)
    service.stop()
    say(f"{roster.name} has moved from {known} to {address}")


def _must_rejoin(service: ServiceInstaller) -> bool:
    """Whether it was removed, or its certificate has expired."""
    try:
        with service.host.acting_as(service.user):
            held = read_member(service.directory / CLUSTER)
            if held is not None and held.expires_s < datetime.now(UTC).timestamp():
                return True
            joining.sync(service.directory / CLUSTER)
    except Refused as error:
        return error.error_code is ErrorCode.MEMBER_REMOVED
    return False


def is_for(directory: Path, token: JoinToken) -> bool:
    path = directory / TOKEN_HASH
    return path.exists() and path.read_text() == _hash_of(token)


def _hash_of(token: JoinToken) -> str:
    return hashlib.sha256(token.secret.encode()).hexdigest()


def frontends_of(host: InstallHost) -> list[ServiceInstaller]:
    files = sorted(host.config_directory.glob("frontend-*.yaml"))
    return [ServiceInstaller.frontend(host, each.stem.removeprefix("frontend-")) for each in files]


def host_name() -> str:
    """As a member's name."""
    return (
        re.sub(r"[^A-Za-z0-9_-]", "-", socket.gethostname().partition(".")[0]).lstrip("_-")[:MAX_HOST_NAME]
        or "host"
    )
