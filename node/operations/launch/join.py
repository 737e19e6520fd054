"""`lnnode join`: a frontend or a standby from a token. Repeating it with the same token resumes where it stopped."""

import hashlib
import importlib.util
import itertools
import re
import shutil
import socket
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from msgspec import Struct

from node.errors import Refused
from node.operations import self_check
from node.operations.launch import seed
from node.operations.launch.host import Host, any_address, bindable
from node.operations.launch.ports import ADMIN, JOIN, LINK, PEER, PROXY, Allocation
from node.operations.launch.service import Service, examined, not_ready, say, tell_how_to_start
from node.runtime.addresses import join_address
from node.runtime.config.bitcoind import with_first
from node.runtime.config.loading import load
from node.runtime.config.model import BackendConfig, FrontendConfig
from node.runtime.extras import pip_install
from node.runtime.membership import joining
from node.runtime.membership.join_protocol import Ports, Token, parse_token

CLUSTER = "cluster"  # below a member's state directory
TOKEN_HASH = "joined-with"  # noqa: S105 - a file's name
MAX_HOST_NAME = 60  # a member's name has at most 64 characters, and frontends get a number
DRAIN_S = 30


class Wishes(Struct, frozen=True, kw_only=True):
    """The flags; an empty one was not given."""

    name: str = ""
    address: str = ""
    listen: str = ""
    port: int = PEER
    is_admin_local: bool = False
    database: str = ""
    bitcoind: dict[str, str] = {}
    start: bool = True
    wait_s: float = 0.0


def join(host: Host, text: str, wishes: Wishes) -> None:
    token = parse_token(text)
    if token.role == "tor":
        raise Refused("this token is for an onion service; run `lntor init TOKEN` on Tor's host")
    if token.role == "frontend" and (wishes.database or wishes.bitcoind):
        raise Refused("--database and --bitcoind-* are for a standby, and this token is for a frontend")
    if token.role == "standby" and wishes.listen:
        raise Refused("--listen is for a frontend, and this token is for a standby")
    service = (enrol_frontend if token.role == "frontend" else _enrol_standby)(host, token, wishes)
    if not wishes.start:
        service.install()
        examined(service)
        say(f"nothing was started; start it with:\n  {service.start_command}")
        return
    with ExitStack() as stack:
        (serve if token.role == "frontend" else _stand_by)(service, stack, wishes.wait_s)
    tell_how_to_start([service])


def enrol_frontend(host: Host, token: Token, wishes: Wishes) -> Service:
    present = frontends_of(host)
    if done := next((each for each in present if _has_used(each, token, wishes)), None):
        return done
    names = (f"{host_name()}-{number}" for number in itertools.count(1))
    name = wishes.name or next(each for each in names if not Service.frontend(host, each).config.exists())
    service = Service.frontend(host, name)
    bound, free = bindable(wishes.address), Allocation(host, wishes.port)
    admin = "127.0.0.1" if wishes.is_admin_local else bound
    ports = Ports(
        listen=free.shared(wishes.listen or any_address(wishes.address)),
        proxy_listen=free.take(bound, PROXY),
        admin=free.take(admin, ADMIN),
    )
    joined = _enrol(service, token, name, wishes, ports)
    if not service.config.exists():
        settings = joined.settings | {"drain_s": DRAIN_S}
        if wishes.listen:
            settings["listen"] = join_address(wishes.listen, ports.listen)
        if wishes.is_admin_local:
            settings["admin"] = join_address(admin, ports.admin)
        service.configure(settings)
    return service


def serve(service: Service, stack: ExitStack, wait_s: float) -> None:
    """A frontend runs at least until `stack` is closed."""
    config = load(FrontendConfig, service.config, {})
    service.install()
    examined(service, is_final=False)
    stack.enter_context(service.running(config.admin))
    service.wait(lambda: not_ready(config.admin), wait_s)
    examined(service)
    say(f"{service.name} serves peers at {config.listen}")


def _enrol_standby(host: Host, token: Token, wishes: Wishes) -> Service:
    service = Service.backend(host, standby=True)
    if _has_used(service, token, wishes):
        return service
    if importlib.util.find_spec("psycopg") is None:
        raise Refused(
            f"a standby needs PostgreSQL's client: {pip_install('postgres')}; the token is still unused"
        )
    bound, free = bindable(wishes.address), Allocation(host, wishes.port)
    ports = Ports(link=free.take(bound, LINK), join=free.take(bound, JOIN), admin=free.take(bound, ADMIN))
    joined = _enrol(service, token, wishes.name or host_name(), wishes, ports)
    if not service.config.exists():
        settings = {"data_dir": str(service.directory)} | joined.settings
        settings["database"] = wishes.database or settings["database"]
        settings["bitcoind"] = with_first(settings.get("bitcoind", {}), wishes.bitcoind)
        service.configure(settings)
    return service


def _stand_by(service: Service, stack: ExitStack, wait_s: float) -> None:
    config = load(BackendConfig, service.config, {})
    service.install()
    examined(service, is_final=False)
    stack.enter_context(service.running(config.admin))
    service.wait(lambda: self_check.obstacle(config.admin), wait_s)
    examined(service)
    say("the standby is ready to take over")


def _enrol(service: Service, token: Token, name: str, wishes: Wishes, ports: Ports) -> joining.Joined:
    """An earlier membership is replaced only once the new one exists."""
    host, final = service.host, service.directory / CLUSTER
    is_rejoining = service.config.exists()
    if is_rejoining:
        _check_replaceable(service, wishes)
    service.prepare()
    place = final.with_suffix(".new") if is_rejoining else final
    with host.acting_as(service.user):
        if not _is_for(place, token):  # otherwise it has the key with which the token may be presented again
            shutil.rmtree(place, ignore_errors=True)
            place.mkdir(mode=0o700)
            (place / TOKEN_HASH).write_text(_hash_of(token))
        joined = joining.join(token, place, name, wishes.address, ports)
    say(f"joined the node {joined.roster.node_id} as {name}")
    for warning in joined.warnings:
        say(f"warning: {warning}")
    if joined.seed:
        seed.write(service, service.directory, bytes.fromhex(joined.seed))
    if is_rejoining:
        service.stop()
        with host.acting_as(service.user):
            shutil.rmtree(final, ignore_errors=True)
            place.rename(final)
    return joined


def _check_replaceable(service: Service, wishes: Wishes) -> None:
    """A member that was removed, or whose certificate has expired, joins again and keeps its configuration."""
    kind = BackendConfig if service.kind == "backend" else FrontendConfig
    config: Any = load(kind, service.config, {})
    if config.cluster.directory != str(service.directory / CLUSTER):
        raise Refused(
            f"{service.config} was not written by `lnnode init` or `lnnode join`; move it away first"
        )
    _check_no_overrides(service, wishes)
    try:
        with service.host.acting_as(service.user):
            roster = joining.sync(service.directory / CLUSTER)
    except Refused:
        return
    raise Refused(f"{service.config} is that of the member {roster.name} already; the token is still unused")


def _check_no_overrides(service: Service, wishes: Wishes) -> None:
    if service.kind == "backend":
        config = load(BackendConfig, service.config, {})
        others = [
            f"bitcoind.{key}"
            for key, value in wishes.bitcoind.items()
            if getattr(config.bitcoind, key) != value
        ]
        others += ["database"] if wishes.database not in ("", config.database) else []
        if others:
            raise Refused(
                f"{service.config} exists with another {', '.join(others)}; edit it there, or leave the flag out"
            )


def _has_used(service: Service, token: Token, wishes: Wishes) -> bool:
    if not (service.config.exists() and _is_for(service.directory / CLUSTER, token)):
        return False
    _check_no_overrides(service, wishes)
    say(f"this host has joined with this token; keeping {service.config}")
    return True


def _is_for(directory: Path, token: Token) -> bool:
    path = directory / TOKEN_HASH
    return path.exists() and path.read_text() == _hash_of(token)


def _hash_of(token: Token) -> str:
    return hashlib.sha256(token.secret.encode()).hexdigest()


def frontends_of(host: Host) -> list[Service]:
    files = sorted(host.config_directory.glob("frontend-*.yaml"))
    return [Service.frontend(host, each.stem.removeprefix("frontend-")) for each in files]


def host_name() -> str:
    """As a member's name."""
    return (
        re.sub(r"[^A-Za-z0-9_-]", "-", socket.gethostname().partition(".")[0]).lstrip("_-")[:MAX_HOST_NAME]
        or "host"
    )
