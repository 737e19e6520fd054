"""`lnnode join`: a frontend, standby, balancer or tower from a token. Repeating it with the same token resumes where it stopped."""

import asyncio
import importlib.util
import itertools
import shutil
from contextlib import ExitStack

from node.config.addresses import join_address, split_address
from node.config.bitcoind import with_first
from node.config.loading import load
from node.config.model import BackendConfig, FrontendConfig
from node.config.scope import of_host
from node.doctor import self_check
from node.doctor.link import unreachable
from node.errors import ErrorCode, Refused
from node.install import firewall, moving
from node.install.enrolment import (
    CLUSTER,
    JoinOptions,
    enrol,
    frontends_of,
    has_used,
    host_name,
    is_for,
)
from node.install.host import InstallHost, any_address, bindable
from node.install.join_balancer import balance, enrol_balancer
from node.install.join_tower import enrol_tower, watch
from node.install.ports import ADMIN, JOIN, LINK, PROXY, PortAllocator
from node.install.service import ServiceInstaller, examined, not_ready, say, tell_how_to_start
from node.membership import joining
from node.membership.files import required_roster
from node.membership.join_protocol import JoinToken, MemberPorts, parse_token
from node.runtime.extras import pip_install

__all__ = ["CLUSTER", "JoinOptions", "enrol_frontend", "frontends_of", "host_name", "join", "serve"]

DRAIN_S = 30
MAX_NAMES_TRIED = 20
LINK_TRIES = 5


def join(host: InstallHost, text: str, options: JoinOptions) -> None:
    token = parse_token(text)
    if token.role == "tor":
        raise Refused("this token is for an onion service; run `lntor init TOKEN` on Tor's host")
    if token.role != "standby" and (options.database or (options.bitcoind and token.role != "tower")):
        raise Refused(f"--database and --bitcoind-* are for a standby, and this token is for a {token.role}")
    if token.role in ("standby", "tower") and options.listen:
        raise Refused(f"--listen is for a frontend, and this token is for a {token.role}")
    if options.firewall:
        firewall.check_host(host)
    enrolments = {
        "frontend": enrol_frontend,
        "standby": _enrol_standby,
        "balancer": enrol_balancer,
        "tower": enrol_tower,
    }
    service = enrolments[token.role](host, token, options)
    _guard(service, options)
    if not options.start:
        service.install()
        if token.role == "frontend":
            _await_link(load(FrontendConfig, service.config, {}))
        if token.role != "balancer":
            examined(service)
        command = (
            "this command without --no-start" if token.role == "balancer" and service.has_systemd else ""
        )
        say(f"nothing was started; start it with:\n  {command or service.start_command}")
        return
    with ExitStack() as stack:
        if token.role == "balancer":
            balance(service)
        else:
            {"frontend": serve, "standby": _stand_by, "tower": watch}[token.role](
                service, stack, options.wait_s
            )
    tell_how_to_start([service])


def _guard(service: ServiceInstaller, options: JoinOptions) -> None:
    """Enable the firewall if wanted, before the member's ports open."""
    with service.host.acting_as(service.user):
        is_usual = required_roster(service.directory / CLUSTER).firewall_on_join
    if options.firewall or (options.firewall is None and is_usual and service.has_systemd):
        try:
            firewall.enable(service.host)
        except Refused as error:
            raise Refused(f"{error}; then repeat this command, or add --no-firewall") from error
    elif is_usual and options.firewall is None:
        say("warning: the cluster's hosts have firewalls, but without root and systemd this one gets none")


def enrol_frontend(host: InstallHost, token: JoinToken, options: JoinOptions) -> ServiceInstaller:
    present = frontends_of(host)
    if token.reusable and options.name:  # a further frontend of this host
        present = [each for each in present if each.name == options.name]
    if done := next((each for each in present if has_used(each, token, options)), None):
        return done
    removed = (each.name for each in present if is_for(each.directory / CLUSTER, token))
    if name := options.name or next(removed, ""):
        return _enrol_frontend(host, token, options, name)
    names = (f"{host_name()}-{number}" for number in itertools.count(1))
    free = (each for each in names if not ServiceInstaller.frontend(host, each).config.exists())
    # In an autoscaling group a host may have the name of one that has not left yet, and nobody is there to choose.
    for name in itertools.islice(free, MAX_NAMES_TRIED if token.reusable else 0):
        try:
            return _enrol_frontend(host, token, options, name)
        except Refused as error:
            if error.error_code is not ErrorCode.NAME_TAKEN:
                raise
            with host.acting_as((service := ServiceInstaller.frontend(host, name)).user):
                shutil.rmtree(service.directory)
    return _enrol_frontend(host, token, options, next(free))


def _enrol_frontend(host: InstallHost, token: JoinToken, options: JoinOptions, name: str) -> ServiceInstaller:
    service = ServiceInstaller.frontend(host, name)
    bound, free = bindable(options.address), PortAllocator(host, options.port)
    admin = "127.0.0.1" if options.is_admin_local else bound
    ports = MemberPorts(
        listen=free.shared(options.listen or any_address(options.address)),
        proxy_listen=free.take(bound, PROXY),
        admin=free.take(admin, ADMIN),
    )
    joined = enrol(service, token, name, options, ports)
    if not service.config.exists():
        settings = joined.settings | {"drain_s": DRAIN_S}
        if options.listen:
            settings["listen"] = join_address(options.listen, ports.listen)
        if options.is_admin_local:
            settings["admin"] = join_address(admin, ports.admin)
        service.configure(settings)
    else:
        with host.acting_as(service.user):
            moving.move_listeners(
                load(FrontendConfig, service.config, {}), split_address(joined.settings["proxy_listen"])[1]
            )
    return service


def serve(service: ServiceInstaller, stack: ExitStack, wait_s: float) -> None:
    """Start a frontend, which runs at least until `stack` is closed."""
    config = load(FrontendConfig, service.config, {})
    service.install()
    _await_link(config)
    examined(service, is_final=False)
    stack.enter_context(service.running(config.admin))
    service.wait(lambda: not_ready(config.admin), wait_s)
    examined(service)
    say(f"{service.name} serves peers at {config.listen}")


def _await_link(config: FrontendConfig) -> None:
    """Wait while a backend's firewall takes some seconds to admit a new member. `doctor` reports a port that
    stays shut.
    """

    async def is_dropped() -> bool:
        errors = await asyncio.gather(*map(unreachable, joining.frontend_backends(config)))
        return None not in errors and any(isinstance(each, TimeoutError) for each in errors)

    for _ in range(LINK_TRIES):
        if not asyncio.run(is_dropped()):
            return


def _enrol_standby(host: InstallHost, token: JoinToken, options: JoinOptions) -> ServiceInstaller:
    service = ServiceInstaller.backend(host, standby=True)
    if has_used(service, token, options):
        return service
    if importlib.util.find_spec("psycopg") is None:
        raise Refused(
            f"a standby needs PostgreSQL's client: {pip_install('postgres')}; the token is still unused"
        )
    bound, free = bindable(options.address), PortAllocator(host, options.port)
    ports = MemberPorts(
        link=free.take(bound, LINK), join=free.take(bound, JOIN), admin=free.take(bound, ADMIN)
    )
    joined = enrol(service, token, options.name or host_name(), options, ports)
    if not service.config.exists():
        has_stored_settings = joined.roster.openings is not None  # a leader of 0.3.0 has only its file
        settings = {"data_dir": str(service.directory)} | (
            of_host(joined.settings) if has_stored_settings else joined.settings
        )
        settings["database"] = options.database or settings["database"]
        settings["bitcoind"] = with_first(settings.get("bitcoind", {}), options.bitcoind)
        service.configure(settings)
    return service


def _stand_by(service: ServiceInstaller, stack: ExitStack, wait_s: float) -> None:
    config = load(BackendConfig, service.config, {})
    service.install()
    examined(service, is_final=False)
    stack.enter_context(service.running(config.admin))
    service.wait(lambda: self_check.unready_reason(config.admin), wait_s)
    examined(service)
    say("the standby is ready to take over")
