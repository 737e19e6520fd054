"""`lnnode join` with a balancer's token: it sets up HAProxy, and the process that keeps its servers current."""

import errno
import re
import resource
from contextlib import closing
from pathlib import Path

from node.config.addresses import join_address
from node.config.balancer import BalancerConfig
from node.config.loading import load
from node.errors import Refused
from node.install import balancer
from node.install.checked_file import read_text
from node.install.enrolment import JoinOptions, enrol, has_used, host_name
from node.install.haproxy import HaproxyController
from node.install.host import InstallHost, bind_error, program_path, run
from node.install.ports import PEER
from node.install.render.haproxy import MAX_CONNECTIONS, METRICS_PORT
from node.install.service import ServiceInstaller, say
from node.membership.files import required_roster
from node.membership.join_protocol import JoinToken, MemberPorts

SYSTEM_CONFIG = Path("/etc/haproxy/haproxy.cfg")
SYSTEM_SOCKET = Path("/run/lnnode-haproxy.sock")
UNIT = "haproxy.service"
SPARE_FILES = 1_000  # for listeners, threads, and the health checks of 256 frontends
MIN_CONNECTIONS = 100
MAX_SOCKET_PATH = 96  # bytes: HAProxy adds a suffix while it binds
OURS = re.compile(r"\A# (From `lnnode render haproxy`|Written by `lnnode balancer`)")


def enrol_balancer(host: InstallHost, token: JoinToken, options: JoinOptions) -> ServiceInstaller:
    service = ServiceInstaller.balancer(host)
    if has_used(service, token, options):
        return service
    path, socket = (
        (SYSTEM_CONFIG, SYSTEM_SOCKET)
        if service.has_systemd
        else (service.directory / "haproxy.cfg", service.directory / "haproxy.sock")
    )
    try:
        _check_host(path, socket, options, is_new=not service.config.exists())
    except Refused as error:
        raise Refused(f"{error}; the token is still unused") from error
    ports = MemberPorts(listen=options.port, admin=METRICS_PORT + max(0, options.port - PEER))
    joined = enrol(service, token, options.name or f"{host_name()}-balancer"[-64:], options, ports)
    if not service.config.exists():
        everywhere = [f":{options.port}", *([] if bind_error("::", 0) else [f"[::]:{options.port} v6only"])]
        settings = {
            "cluster": joined.settings["cluster"],
            "bind": [join_address(options.listen, options.port)] if options.listen else everywhere,
            "metrics": joined.settings["admin"],
            "max_connections": _max_connections(),
            "haproxy_config": str(path),
            "socket": str(socket),
            "unit": UNIT if service.has_systemd else "",
        }
        service.configure(settings)
    return service


def _check_host(path: Path, socket: Path, options: JoinOptions, *, is_new: bool) -> None:
    program_path("haproxy")
    if len(bytes(socket)) > MAX_SOCKET_PATH or re.search(r"[\s\"'#\\$]", str(socket)):
        raise Refused(f"--dir: HAProxy cannot have its socket at {socket}; use a short path without spaces")
    text = read_text(path)
    if not is_new or OURS.match(text):
        return
    if found := re.search(r"^\s*((?:frontend|listen)\s+\S+)", text, re.MULTILINE):
        raise Refused(
            f"{path} has `{found[1]}`, which would be lost; move the file away, or keep it yourself with "
            "`lnnode render haproxy`"
        )
    if bind_error(options.listen or "0.0.0.0", options.port) == errno.EADDRINUSE:  # noqa: S104 - only a probe
        raise Refused(f"--port: {options.port} is in use (`ss -ltnp` shows by whom); choose another")


def _max_connections() -> int:
    """HAProxy does not start with more than its limit of open files allows."""
    files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    room = MAX_CONNECTIONS if files == resource.RLIM_INFINITY else (files - SPARE_FILES) // 2
    if room < MAX_CONNECTIONS:
        room = max(room, MIN_CONNECTIONS)
        say(f"warning: this host allows {files:,} open files, so max_connections is {room:,}")
    return min(room, MAX_CONNECTIONS)


def balance(service: ServiceInstaller) -> None:
    """The first update is made here, so that its failure is shown and ends the command."""
    config = load(BalancerConfig, service.config, {})
    frontends = balancer.frontends_in(required_roster(config.cluster.path))
    path = Path(config.haproxy_config)
    service.install()
    service.stop()
    if (before := read_text(path)) and not before.startswith("# Written by `lnnode balancer`"):
        kept = path.with_name(f"{path.name}.before-lnnode")
        service.host.write(kept, before)
        say(f"kept the previous configuration as {kept}")
    with closing(HaproxyController(config)) as haproxy:
        haproxy.update(frontends, start=True)
    if service.has_systemd:
        run("systemctl", "enable", config.unit or service.unit.name)
        run("systemctl", "enable", "--now", service.unit.name)
        say(f"started {service.unit.name}")
    else:
        service.is_stopped = True
    names = ", ".join(each.name for each in frontends) or "the frontends that join"
    say(f"HAProxy sends peers from port {balancer.ports_of(config).listen} to {names}")
