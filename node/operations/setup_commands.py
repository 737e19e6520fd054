"""The options of `lnnode init` and `lnnode join`. Each imports what it needs when it runs."""

import inspect
import ipaddress
from collections.abc import Iterator
from contextlib import contextmanager
from functools import wraps
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from node.config.addresses import join_address
from node.config.bitcoind import BitcoindConfig, BitcoindFallbackConfig
from node.errors import Refused
from node.operations import host_commands
from node.operations.node_options import declare

if TYPE_CHECKING:
    from node.install.init import RestoreSource

PEER_PORT = 9735
MAX_PORT = 65_000  # the other listeners lie above it
MAX_FRONTENDS = 32
WAIT_S = 120.0

Name = Annotated[str, typer.Option(help="This member's name. By default, from the host name.")]
Address = Annotated[
    str, typer.Option(help="IP address at which other members reach this host. Detected by default.")
]
Listen = Annotated[str, typer.Option(help="The one IP address on which peers are accepted. By default, all.")]
Port = Annotated[
    int, typer.Option(min=1, max=MAX_PORT, help="Port for peers. The other listeners use the ports above it.")
]
Database = Annotated[
    str,
    typer.Option(
        envvar="LNNODE_DATABASE", help="PostgreSQL URL. A standby needs one; `init` uses SQLite without it."
    ),
]
Url = Annotated[str, typer.Option(help="URL of bitcoind's RPC interface.")]
User = Annotated[str, typer.Option(help="bitcoind's RPC user.")]
Password = Annotated[str, typer.Option(envvar="LNNODE_BITCOIND__PASSWORD", help="bitcoind's RPC password.")]
Zmq = Annotated[
    str, typer.Option(help="bitcoind's ZMQ endpoint, if it is not the one that bitcoind reports.")
]
Directory = Annotated[
    Path | None,
    typer.Option(
        "--dir",
        help="Keep everything in this directory, and create no user or unit. Without root: ~/.lnnode.",
    ),
]
Announce = Annotated[list[str] | None, typer.Option(help="Public HOST or HOST:PORT to announce. Repeatable.")]
Balancers = Annotated[
    list[str] | None,
    typer.Option(help="IP address of a load balancer that sends PROXY headers. Repeatable."),
]
Frontends = Annotated[
    int | None,
    typer.Option(min=0, max=MAX_FRONTENDS, help="Frontends on this host. Default: 1, or 0 with --balancer."),
]
BitcoinDir = Annotated[
    Path | None,
    typer.Option(exists=True, file_okay=False, help="bitcoind's data directory, if it is not found."),
]
FallbackUrls = Annotated[
    list[str] | None,
    typer.Option(help="RPC URL of a further bitcoind, which needs no wallet. Repeatable."),
]
FallbackUser = Annotated[str, typer.Option(help="RPC user of the fallbacks. Without it, each is asked for.")]
FallbackPassword = Annotated[
    str, typer.Option(envvar="LNNODE_FALLBACK_PASSWORD", help="RPC password of the fallbacks.")
]
Wallet = Annotated[
    str, typer.Option(help="Use or create this wallet of bitcoind, instead of the built-in one.")
]
BuiltinWallet = Annotated[
    bool,
    typer.Option("--builtin-wallet", help="With --seed: use the built-in wallet, whatever bitcoind has."),
]
Start = Annotated[bool, typer.Option(help="Start what was set up, and wait until it is ready.")]
Wait = Annotated[float, typer.Option("--wait", min=0, help="Seconds to wait for each process.")]


def register(app: typer.Typer) -> None:
    @wraps(init)
    def command(**options: Any) -> None:
        init(**options)

    declare(command, init_options())
    for each in (command, join):
        app.command(rich_help_panel="Setup")(each)
    host_commands.register(app)


def init_options() -> list[inspect.Parameter]:
    """`recover` takes them too."""
    return [each for each in inspect.signature(init).parameters.values() if each.name != "restore"]


def init(
    *,
    alias: Annotated[str, typer.Option(help="The node's alias.")] = "",
    announce: Announce = None,
    network: Annotated[str, typer.Option(help="Bitcoin network. By default, bitcoind's.")] = "",
    database: Database = "",
    balancer: Balancers = None,
    frontends: Frontends = None,
    bitcoin_dir: BitcoinDir = None,
    bitcoind_url: Url = "",
    bitcoind_user: User = "",
    bitcoind_password: Password = "",
    bitcoind_cookie: Annotated[Path | None, typer.Option(help="bitcoind's .cookie file.")] = None,
    bitcoind_zmq: Zmq = "",
    fallback_url: FallbackUrls = None,
    fallback_user: FallbackUser = "",
    fallback_password: FallbackPassword = "",
    wallet: Wallet = "",
    seed: Annotated[Path | None, typer.Option(help="Seed file of a node that is being restored.")] = None,
    name: Name = "",
    address: Address = "",
    listen: Listen = "",
    port: Port = PEER_PORT,
    directory: Directory = None,
    start: Start = True,
    wait_s: Wait = WAIT_S,
    builtin_wallet: BuiltinWallet = False,
    restore: "RestoreSource | None" = None,
) -> None:
    """Set up and start a new node on this host, and show its recovery words. Safe to repeat; never overwrites a seed."""
    from node.install import init as steps  # noqa: PLC0415 - loads much
    from node.install.host import InstallHost  # noqa: PLC0415 - as above

    if bitcoind_password and not bitcoind_user:
        raise Refused("--bitcoind-password: needs --bitcoind-user")
    if (fallback_user and not fallback_url) or (fallback_password and not fallback_user):
        raise Refused("--fallback-user needs --fallback-url, and --fallback-password needs both")
    fallbacks = tuple(
        BitcoindFallbackConfig(url, fallback_user, fallback_password) for url in fallback_url or ()
    )
    if wallet and builtin_wallet:
        raise Refused("--wallet: names a wallet of bitcoind; leave it or --builtin-wallet out")
    cookie = str(bitcoind_cookie.expanduser().absolute()) if bitcoind_cookie else ""
    options = steps.InitOptions(
        name=name,
        address=_ip("--address", address) if address else "",
        announce=tuple(_with_port(each, port) for each in announce or ()),
        alias=alias,
        network=network,
        database=database,
        bitcoind=BitcoindConfig(
            bitcoind_url, bitcoind_user, bitcoind_password, cookie, wallet, bitcoind_zmq, fallbacks=fallbacks
        ),
        bitcoin_dir=bitcoin_dir,
        seed_file=seed,
        balancers=tuple(_ip("--balancer", each) for each in balancer or ()),
        frontends=frontends,
        listen=_ip("--listen", listen) if listen else "",
        port=port,
        start=start,
        wait_s=wait_s,
        builtin_wallet=builtin_wallet,
    )
    with _file_errors():
        steps.init(InstallHost(directory), options, restore)


def join(
    token: Annotated[
        str, typer.Argument(envvar="LNNODE_TOKEN", help="From `lnnode init` or `lnnode token`.")
    ],
    *,
    name: Name = "",
    address: Address = "",
    listen: Listen = "",
    port: Port = PEER_PORT,
    database: Database = "",
    bitcoind_url: Url = "",
    bitcoind_user: User = "",
    bitcoind_password: Password = "",
    bitcoind_cookie: Annotated[Path | None, typer.Option(help="bitcoind's .cookie file.")] = None,
    bitcoind_zmq: Zmq = "",
    directory: Directory = None,
    start: Start = True,
    wait_s: Wait = WAIT_S,
    firewall: Annotated[
        bool | None,
        typer.Option(
            help="Enable this host's firewall. By default, if `lnnode firewall enable` was run on a backend."
        ),
    ] = None,
) -> None:
    """Set up and start a frontend, a standby, a balancer or a tower on this host. A standby gets the leader's database, bitcoind and passwords, unless flags replace them."""
    from node.install import join as steps  # noqa: PLC0415 - loads much
    from node.install.host import InstallHost  # noqa: PLC0415 - as above

    bitcoind = {
        "url": bitcoind_url,
        "user": bitcoind_user,
        "password": bitcoind_password,
        "cookie_file": str(bitcoind_cookie.expanduser().absolute()) if bitcoind_cookie else "",
        "zmq": bitcoind_zmq,
    }
    options = steps.JoinOptions(
        name=name,
        address=_ip("--address", address) if address else "",
        listen=_ip("--listen", listen) if listen else "",
        port=port,
        database=database,
        bitcoind={field: value for field, value in bitcoind.items() if value},
        firewall=firewall,
        start=start,
        wait_s=wait_s,
    )
    with _file_errors():
        steps.join(InstallHost(directory), token, options)


def _ip(flag: str, text: str) -> str:
    try:
        address = ipaddress.ip_address(text.strip().strip("[]"))
    except ValueError:
        address = None
    if address is None or address.is_unspecified:
        raise Refused(
            f"{flag}: {text!r:.80} is not the IP address of a host; give one such as 10.0.0.5, without a port"
        )
    return str(address)


def _with_port(text: str, port: int) -> str:
    has_port = "]:" in text or text.count(":") == 1
    return text if has_port else join_address(text.strip("[]"), port)


@contextmanager
def _file_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise Refused(
            f"{error.filename or 'this host'}: {error.strerror or error}; fix that, then repeat this command"
        ) from error
