"""The `lnnode` command: runs a backend, a frontend or a standalone node from a configuration file.

Each command imports what its process runs, and nothing else: a frontend starts sooner and stays smaller without the
backend's libraries.
"""

import asyncio
import os
import signal
import sys
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Sequence
from contextlib import AsyncExitStack, ExitStack, contextmanager
from functools import cache, partial
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Protocol, TypeVar

import typer
from msgspec.structs import replace

from node.config.cluster import ClusterConfig
from node.config.default_files import config_of
from node.config.loading import KINDS, load, load_backend
from node.config.model import BackendConfig, FrontendConfig, StandaloneConfig
from node.config.tower import TowerConfig
from node.errors import Misconfigured, Refused
from node.inputs.console import REFUSED, reporting
from node.inputs.help_page import HelpGroup
from node.inputs.settings import documented_defaults
from node.inputs.startup import collect_less
from node.runtime import gc_freeze, logs, seed_file
from node.runtime.diagnosis.host import HostMonitor
from node.runtime.extras import install_line
from node.runtime.files import cap_by_file_limit, raise_file_limit, share_with_group
from node.runtime.pauses import PauseMonitor
from node.runtime.release import release
from node.runtime.runtime import SystemRuntime
from node.runtime.watchdog import feed_watchdog

if TYPE_CHECKING:  # each command imports what its process runs, and nothing else
    from node.backend.backend import Backend
    from node.backend.store.store import Store
    from node.frontend.frontend import Frontend
    from node.runtime.http.admin import Check, UnreadyReasons
    from node.runtime.metrics import Gather
    from node.standalone import BitcoindConnections

    Part = tuple[UnreadyReasons, Gather]

T = TypeVar("T")

WRONG_CONFIGURATION = REFUSED
FAILED = 1
# How long the loop may hold the GIL from a thread that has just finished an fsync, which every message waits for.
SWITCH_INTERVAL_S = 0.0005
PAUSES = PauseMonitor()  # of this process

Beside = Callable[[], Coroutine[None, None, None]] | None  # a task of a benchmark, on the same loop
# These start without the operators' commands, which take a third of a second to load.
SELF_CONTAINED = ("backend", "frontend", "standalone", "check-config", "version")

HELP_SECTIONS = {
    "Start here": (
        "init",
        "info",
        "address",
        "wallet",
        "open",
        "channels",
        "invoice",
        "pay",
        "close",
        "doctor",
    ),
    "Channels and payments": (),
    "Routing": (),
    "Accounting": (),
    "On-chain wallet": (),
    "Monitoring and maintenance": (),
    "Backup and recovery": ("backup", "tower"),
    "Cluster": ("join",),
    "Setup": ("config",),
    "Run a process": (),
}


class _Lnnode(HelpGroup):
    sections = HELP_SECTIONS


_app = typer.Typer(
    cls=_Lnnode,
    add_completion=False,
    no_args_is_help=True,
    help="Run and control a clustered Lightning node: one backend holds the channels, and frontends "
    "hold the peer connections.",
    pretty_exceptions_enable=False,
)
ConfigFile = Annotated[
    Path | None,
    typer.Argument(
        help="YAML configuration file. By default, the one in ~/.lnnode or /etc/lnnode, unless "
        "LNNODE_ variables configure the process."
    ),
]
AcceptOlder = Annotated[
    bool,
    typer.Option(
        "--accept-older-database",
        help="Start on a stale database. Peers force-close channels that have changed since. Read "
        "docs/operate/backup-recovery.md first.",
    ),
]


def main() -> None:
    """Entry point: a refusal is one line on stderr and exit status 2."""
    collect_less()
    with reporting("lnnode"):
        try:
            (_app if len(sys.argv) > 1 and sys.argv[1] in SELF_CONTAINED else _whole_app())()
        except ModuleNotFoundError as error:
            raise Refused(install_line(error)) from error


@_app.command(rich_help_panel="Run a process")
def backend(
    config: ConfigFile = None,
    standby: Annotated[
        bool, typer.Option(help="Wait, and take over when the leading backend stops or dies.")
    ] = False,
    accept_older: AcceptOlder = False,
) -> None:
    """Run the backend: channels, wallet, database and graph."""
    config = config_of("backend", config)
    with _fields_of(config):
        run_backend(load(BackendConfig, config), standby=standby, accept_older=accept_older)


@contextmanager
def _fields_of(config: Path | None) -> Iterator[None]:
    """Add the file's name to errors about its fields."""
    try:
        yield
    except Misconfigured as error:
        raise Misconfigured(f"{config or 'the defaults'}: {error}") from error


def run_backend(
    settings: BackendConfig,
    store: "Callable[[BackendConfig], Store] | None" = None,
    *,
    standby: bool = False,
    accept_older: bool = False,
    beside: Beside = None,
) -> None:
    """Run a backend in this process until it is told to stop; `store` opens its database, in a simulation."""
    logs.configure(settings.log, process="backend")
    seed_file.hold(settings.directory / "seed")
    has_handed_over = _run(partial(_backend, settings, store, standby, accept_older), beside=beside)
    while has_handed_over:  # on a new loop, so that nothing of the former leader runs on
        gc_freeze.thaw_gc()
        has_handed_over = _run(partial(_backend, settings, store, True, False, is_announced=True))


@_app.command(rich_help_panel="Run a process")
def frontend(config: ConfigFile = None) -> None:
    """Run a frontend: peer connections and gossip, without keys or state."""
    settings = load(FrontendConfig, config_of("frontend", config))
    if settings.cluster.is_managed:
        from node.install.moving import at_current_address

        settings = at_current_address(settings)
    name = settings.id or _certified_name(settings) or f"f{os.getpid()}"
    logs.configure(settings.log, process="frontend", id=name)
    if (room := cap_by_file_limit(settings.max_connections)) < settings.max_connections:
        # else the kernel would refuse what we were about to accept, again and again
        remedy = "raise LimitNOFILE of its unit, or `ulimit -n`"
        logs.get("process").info("connections_limited", by="open files", to=room, remedy=remedy)
        settings = replace(settings, max_connections=room)
    _run(lambda runtime, stop: _frontend(settings, name, runtime, stop))


def _certified_name(settings: FrontendConfig) -> str:
    """The name in a frontend's certificate. The backend admits it under no other."""
    from node.runtime.tls.certificates import MemberRole, member_of, read_certificate

    if not settings.tls.configured:
        return ""
    try:
        pem = Path(settings.tls.certificate).expanduser().read_bytes()
        member = member_of(read_certificate(pem, settings.tls.certificate))
    except (OSError, Refused):  # reported in full when the link is made
        return ""
    return "" if member.role is MemberRole.SHARED else member.name


@_app.command(rich_help_panel="Run a process")
def standalone(config: ConfigFile = None, accept_older: AcceptOlder = False) -> None:
    """Run a backend and one frontend in one process."""
    config = config_of("standalone", config)
    settings = load(StandaloneConfig, config)
    logs.configure(settings.backend.log, process="standalone")
    seed_file.hold(settings.backend.directory / "seed")
    with _fields_of(config):
        _run(partial(_standalone, settings, accept_older))


def run_tower(config: ConfigFile = None) -> None:
    """Run a watchtower, for this node and for others. It has no key that can spend."""
    config = config_of("tower", config)
    settings = load(TowerConfig, config)
    logs.configure(settings.log, process="tower")
    with _fields_of(config):
        _run(partial(_tower, settings), is_steady=False)  # it stores nothing by the clock


@_app.command("check-config", rich_help_panel="Setup")
def check_config(
    kind: Annotated[str, typer.Argument(help=f"One of: {', '.join(KINDS)}.")],
    config: ConfigFile = None,
    defaults: Annotated[
        bool, typer.Option(help="Print every setting with its default and description.")
    ] = False,
) -> None:
    """Check a configuration file without starting anything."""
    if kind not in KINDS:
        raise Refused(f'"{kind}" is not a kind of process; use one of {", ".join(KINDS)}')
    if defaults:
        typer.echo(documented_defaults(KINDS[kind]), nl=False)
        return
    config = config_of(kind, config)
    settings = load(KINDS[kind], config)
    issues_its_own = isinstance(settings, BackendConfig) and settings.cluster.is_managed
    if (
        isinstance(settings, BackendConfig | FrontendConfig)
        and settings.tls.configured
        and not issues_its_own
    ):
        from node.runtime.tls import mutual as tls
        from node.runtime.tls.certificates import MemberRole

        role = MemberRole.BACKEND if isinstance(settings, BackendConfig) else MemberRole.FRONTEND
        tls.check(settings.tls, role)
    typer.echo(f"{config or 'the defaults'}: good")


@_app.command("node-key", rich_help_panel="Setup")
def node_key(
    to: Annotated[Path, typer.Argument(help="New file to write, with mode 0600.")],
    config: ConfigFile = None,
) -> None:
    """Export the node key, for `handshakes: frontend`. It cannot spend funds."""
    from node.crypto.derivation import node_secret
    from node.crypto.keys import public_key

    path = load_backend(config_of("backend", config)).directory / "seed"
    secret = node_secret(seed_file.read(path, "start the backend once, or name its configuration"))
    try:
        handle = os.open(to.expanduser(), os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    except OSError as error:
        raise Refused(f"{to}: {error.strerror}") from error
    with os.fdopen(handle, "w") as file:
        file.write(secret.hex() + "\n")
    typer.echo(f"{to}: key of node {public_key(secret).hex()}")


@_app.command("version", rich_help_panel="Setup")
def show_version() -> None:
    """Print the version."""
    typer.echo(release())


@cache
def _whole_app() -> typer.Typer:
    from node import certs
    from node.operations import towers
    from node.operations.commands import register

    towers.app.command("run")(run_tower)
    _app.add_typer(certs.app, name="certs", rich_help_panel="Setup")
    register(_app)
    return _app


def __getattr__(name: str) -> typer.Typer:
    """`app` has every command."""
    if name != "app":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return _whole_app()


Work = Callable[[SystemRuntime, asyncio.Event], Awaitable[T]]


def _run(work: Work[T], *, is_steady: bool = True, beside: Beside = None) -> T:
    """Run until SIGTERM or SIGINT; a task that fails takes the process with it, so that a supervisor restarts it."""
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    raise_file_limit()
    try:
        import uvloop  # optional: asyncio's own loop does as well, more slowly

        runner = asyncio.Runner(loop_factory=uvloop.new_event_loop)
    except ImportError:
        runner = asyncio.Runner()
    with runner:
        return runner.run(_supervise(work, is_steady=is_steady, beside=beside))


async def _supervise(work: Work[T], *, is_steady: bool, beside: Beside = None) -> T:
    stop = asyncio.Event()
    failures: list[BaseException] = []

    def failed(name: str, error: BaseException) -> None:
        if not isinstance(error, Refused):
            logs.get("process").error("task_failed", task=name, error=repr(error), exc_info=error)
        failures.append(error)
        stop.set()

    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop.set)
    runtime = SystemRuntime(failed, is_steady=is_steady)
    runtime.spawn(feed_watchdog(is_alive=lambda: runtime.is_alive()), "watchdog")  # noqa: PLW0108 - it is replaced
    runtime.spawn(PAUSES.run(), "pauses")
    if beside is not None:
        runtime.spawn(beside(), "benchmark")
    result = await work(runtime, stop)
    if failures:
        if isinstance(failures[0], Refused):  # an error that the operator can fix needs no traceback
            raise failures[0]
        sys.exit(FAILED)
    return result


def _announce(**facts: object) -> None:
    gc_freeze.freeze_gc()
    PAUSES.begin()
    logs.announce(**facts)


async def _backend(
    settings: BackendConfig,
    store: "Callable[[BackendConfig], Store] | None",
    standby: bool,
    accept_older: bool,
    runtime: SystemRuntime,
    stop: asyncio.Event,
    *,
    is_announced: bool = False,
) -> bool:
    """Returns whether it has handed over, and is to stand by."""
    from node.backend.servers import HttpServers
    from node.backend.standby import Standby
    from node.standalone import BitcoindConnections, check_own_bitcoind, lead, open_store

    if standby and not is_announced:
        _announce(ready="standby", link=settings.link_address)
    parts: list[Part] = []  # none yet: a standby is healthy and not ready
    servers = HttpServers(settings, runtime)
    probed = BitcoindConnections(runtime, settings, with_zmq=False)
    candidate = Standby(settings, runtime, probed.clients, HostMonitor.of(runtime, settings))
    watched = await _start_admin_listener(
        settings.admin,
        parts,
        lambda: _self_check(
            None if parts else settings, runtime, has_api=servers.has_api, has_link=candidate.is_listening
        ),
        settings.cluster,
        servers.standby_problems,
    )
    watched.push_async_callback(probed.close)
    watched.push_async_callback(servers.stop)
    lead_or_wait = partial(
        lead,
        on_waiting=servers.stand_by,
        start_check=check_own_bitcoind,
        on_database_error=servers.note_database_error,
        candidate=candidate,
    )
    async with watched:
        database = await _unless(lead_or_wait(settings, runtime, store or open_store, standby=standby), stop)
        if database is None:
            return False
        chain = BitcoindConnections(runtime, settings)
        try:
            node = _built_backend(settings, runtime, chain, database, accept_older)
        except Refused:
            database.close()
            raise
        parts += _of_backend(node) if settings.admin else ()
        node.graph_service.stored = candidate.take_graph()
        runtime.is_alive = lambda: node.succession.is_ticking
        servers.take_over(node)
        try:
            await _serve(settings, node, servers, stop)
        finally:
            await watched.aclose()
            await node.stop()
            await chain.close()
    return node.succession.handed_over.is_set() and not stop.is_set()


async def _serve(
    settings: BackendConfig, node: "Backend", servers: "NodeProcess", stop: asyncio.Event
) -> None:
    """Start the leader, and return when it is to stop."""
    handed_over = node.succession.handed_over
    if not await _unless(_start(node, servers), stop, handed_over):
        return
    with ExitStack() as tasks:
        if settings.database:
            tasks.callback(node.runtime.spawn(node.settings.follow(), "settings").cancel)
        link, api = settings.link_address, settings.api_address
        if settings.link_group_access:
            share_with_group(link)
        _announce(ready="backend", node_id=node.node_id.hex(), api=api, link=link)
        await _either(stop, node.stop_requested, handed_over)


def _built_backend(
    settings: BackendConfig,
    runtime: SystemRuntime,
    chain: "BitcoindConnections",
    store: "Store",
    accept_older: bool,
) -> "Backend":
    from node.backend.backend import Backend
    from node.backend.store.damage import loading

    host = HostMonitor.of(runtime, settings)
    with loading("database" if settings.database else settings.directory):
        return Backend(
            runtime,
            settings,
            chain.client,
            store,
            release(),
            chain.hints,
            accept_older=accept_older,
            host=host,
        )


async def _frontend(settings: FrontendConfig, name: str, runtime: SystemRuntime, stop: asyncio.Event) -> None:
    from node.frontend.frontend import Frontend
    from node.frontend.health import log_alarms

    node = Frontend(runtime, settings, name, release(), host=HostMonitor.of(runtime, settings))
    parts = _of_frontend(node) if settings.admin else ()
    async with await _start_admin_listener(
        settings.admin, parts, lambda: _self_check(settings, runtime, socks=node.socks)
    ):
        await node.start()
        runtime.spawn(log_alarms(node), "alarms")
        await _either(stop, node.listening)
        if not stop.is_set():
            _announce(ready="frontend", id=name, listen=node.address)
        await stop.wait()
        await node.leave()
        await node.stop()


async def _standalone(
    settings: StandaloneConfig, accept_older: bool, runtime: SystemRuntime, stop: asyncio.Event
) -> None:
    from node.backend.servers import HttpServers
    from node.standalone import StandaloneNode

    host = HostMonitor.of(runtime, settings.backend)
    node = StandaloneNode(settings, runtime, accept_older=accept_older, host=host)
    api = settings.backend.api_address
    servers = HttpServers(settings.backend, runtime)
    servers.take_over(node.backend)
    place = settings.backend.admin
    parts = (*_of_backend(node.backend), *_of_frontend(node.frontend)) if place else ()
    watched = await _start_admin_listener(place, parts)
    try:
        if await _unless(_start(node, servers), stop):
            if settings.backend.link_group_access:
                share_with_group(settings.backend.link_address)
            _announce(ready="standalone", node_id=node.node_id.hex(), api=api, listen=node.listen_address)
            await _either(stop, node.backend.stop_requested)
    finally:
        await watched.aclose()
        await servers.stop()
        await node.stop()


async def _tower(settings: TowerConfig, runtime: SystemRuntime, stop: asyncio.Event) -> None:
    from node.tower.bitcoind import bitcoind_client
    from node.tower.tower import Tower

    client, http = bitcoind_client(settings.bitcoind)
    tower = Tower(runtime, settings, client)
    async with http, await _start_admin_listener(settings.admin, [(tower.problems, tower.metrics)]):
        try:
            await tower.start()
            _announce(ready="tower", listen=tower.addresses[0], public_listen="".join(tower.addresses[1:]))
            await stop.wait()
        finally:
            await tower.stop()


def _of_backend(node: "Backend") -> "tuple[Part, ...]":
    from node.backend import health, metrics

    return ((lambda: health.readiness_problems(node), lambda: metrics.gather(node)),)


def _of_frontend(node: "Frontend") -> "tuple[Part, ...]":
    from node.frontend import health, metrics

    return ((lambda: health.readiness_problems(node), lambda: metrics.gather(node)),)


async def _self_check(
    settings: BackendConfig | FrontendConfig | None,
    runtime: SystemRuntime,
    *,
    has_api: bool = False,
    has_link: bool = False,
    socks: str = "",
) -> bytes:
    from node.doctor.self_check import answer

    return await answer(settings, runtime.now(), has_api=has_api, has_link=has_link, socks=socks)


async def _start_admin_listener(
    address: str,
    parts: "Sequence[Part]",
    check: "Check | None" = None,
    cluster: ClusterConfig | None = None,
    waiting: "UnreadyReasons" = list,
) -> AsyncExitStack:
    """The admin listener, where one is wanted, until the stack is closed; `parts` may be added to."""
    stack = AsyncExitStack()
    if address:
        from node.membership.files import scrape_targets
        from node.runtime.http.admin import admin
        from node.runtime.metrics import longest_pause, registry

        def unready_reasons() -> list[str]:
            return (
                [reason for ask, _ in parts for reason in ask()]
                if parts
                else ["standing by, or starting", *waiting()]
            )

        place = await stack.enter_async_context(
            admin(
                address,
                unready_reasons,
                registry(
                    lambda: chain.from_iterable(gather() for _, gather in parts),
                    lambda: iter([longest_pause(PAUSES.longest_s)]),
                ),
                check,
                partial(scrape_targets, cluster.path) if cluster and cluster.is_managed else None,
            )
        )
        logs.get("process").info("admin", address=place)
    return stack


class NodeProcess(Protocol):
    """A backend, frontend or standalone node that the command line can start."""

    async def start(self) -> None: ...


async def _start(*parts: NodeProcess) -> bool:
    """Start the parts in order, and return True."""
    for part in parts:
        await part.start()
    return True


async def _unless(work: Coroutine[Any, Any, T], *stops: asyncio.Event) -> T | None:
    """What `work` returns; None if one of `stops` comes first."""
    working, stopping = asyncio.ensure_future(work), asyncio.ensure_future(_either(*stops))
    await asyncio.wait((working, stopping), return_when=asyncio.FIRST_COMPLETED)
    stopping.cancel()
    if not working.done():
        working.cancel()
        await asyncio.wait((working,))
        return None
    return await working


async def _either(*events: asyncio.Event) -> None:
    """Wait for the first of several events."""
    waits = [asyncio.ensure_future(event.wait()) for event in events]
    try:
        await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for wait in waits:
            wait.cancel()
