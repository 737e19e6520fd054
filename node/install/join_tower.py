"""`lnnode join` for a tower: it watches through a bitcoind of its own, and the backend starts to use it."""

from contextlib import ExitStack

from node.config.loading import checked, load
from node.config.tower import TowerConfig
from node.errors import Refused
from node.install.enrolment import JoinOptions, enrol, has_used, host_name
from node.install.host import InstallHost, bindable
from node.install.ports import ADMIN, PortAllocator
from node.install.service import ServiceInstaller, examined, not_ready, say
from node.membership.join_protocol import JoinToken, MemberPorts
from node.wire.wtwire import DEFAULT_PORT

MAX_HOST_NAME = 58


def enrol_tower(host: InstallHost, token: JoinToken, options: JoinOptions) -> ServiceInstaller:
    service = ServiceInstaller.tower(host)
    if has_used(service, token, options):
        return service
    if not service.config.exists():
        _check_bitcoind(options.bitcoind)
    bound, free = bindable(options.address), PortAllocator(host, options.port)
    ports = MemberPorts(tower=free.take(bound, DEFAULT_PORT), admin=free.take(bound, ADMIN))
    joined = enrol(service, token, options.name or f"{host_name()[:MAX_HOST_NAME]}-tower", options, ports)
    if not service.config.exists():
        own = {"tower_dir": str(service.directory), "network": joined.roster.network}
        service.configure(own | joined.settings | {"bitcoind": options.bitcoind})
    return service


def _check_bitcoind(bitcoind: dict[str, str]) -> None:
    """Before the token is used. The leader's own credentials would let the tower spend bitcoind's wallet."""
    if "zmq" in bitcoind:
        raise Refused("--bitcoind-zmq: a tower polls bitcoind; leave it out")
    if "url" not in bitcoind or not ("cookie_file" in bitcoind or {"user", "password"} <= set(bitcoind)):
        raise Refused(
            "a tower needs a bitcoind of its own: give --bitcoind-url, and --bitcoind-cookie or --bitcoind-user with "
            "--bitcoind-password; the token is still unused"
        )
    checked(TowerConfig, {"bitcoind": dict(bitcoind)}, "the --bitcoind flags")


def watch(service: ServiceInstaller, stack: ExitStack, wait_s: float) -> None:
    """Start a tower, which runs at least until `stack` is closed."""
    config = load(TowerConfig, service.config, {})
    service.install()
    examined(service, is_final=False)
    stack.enter_context(service.running(config.admin))
    service.wait(lambda: not_ready(config.admin), wait_s)
    examined(service)
    say(f"the tower watches the chain, and the backend sends it revoked states at {config.listen}")
