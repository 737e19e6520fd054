"""The command `lntor`: one onion service in front of a node's frontends, kept up for as long as it runs."""

import asyncio
import json
import logging
import signal
import sys
from pathlib import Path
from typing import Annotated, Any
from urllib.parse import quote

import structlog
import typer

from node.inputs.console import fail, reporting
from node.inputs.help_page import HelpGroup
from node.inputs.log_sink import LogSink, escape_controls
from node.inputs.settings import documented_defaults
from tor import admin, keyfile, status
from tor.check import BAD, findings
from tor.config import Config, LntorLogConfig, load
from tor.errors import PermanentError, TransientError
from tor.following import with_members
from tor.init import LntorInitOptions, init
from tor.log_messages import add_message
from tor.server import LntorServer
from tor.torrc import torrc

REFUSED = 2
UNAVAILABLE = 1

app = typer.Typer(
    cls=HelpGroup,
    add_completion=False,
    no_args_is_help=True,
    help="Keep a Tor onion service in front of several frontends.",
    pretty_exceptions_enable=False,
)
ConfigFile = Annotated[Path, typer.Option("--config", "-c", help="YAML configuration file.")]
DEFAULT = Path("/etc/lntor/tor.yaml")
TargetAddress = Annotated[str, typer.Argument(help="Its address, as in the configuration.")]
AsJson = Annotated[bool, typer.Option("--json", help="Print JSON.")]


def main() -> None:
    """Entry point. A permanent error is one line on stderr and exit status 2; a transient one, status 1."""
    try:
        with reporting("lntor"):
            app()
    except PermanentError as error:
        fail("lntor", str(error), REFUSED)
    except TransientError as error:
        fail("lntor", str(error), UNAVAILABLE)


@app.command("init")
def initialize(
    token: Annotated[
        str, typer.Argument(help="From `lnnode token --role tor`. Not needed once this host has joined.")
    ] = "",
    name: Annotated[str, typer.Option(help="This member's name. By default, tor-HOSTNAME.")] = "",
    user: Annotated[str, typer.Option(help="Tor's user, which lntor runs as. By default, detected.")] = "",
    control: Annotated[
        str, typer.Option(help="Tor's control socket or port. By default, unix:/run/tor/control.")
    ] = "",
    directory: Annotated[
        str, typer.Option(help="The HiddenServiceDir; a key in it is kept. By default, /var/lib/tor/lnsim.")
    ] = "",
    metrics: Annotated[str, typer.Option(help="Serve Prometheus metrics on this HOST:PORT.")] = "",
    socks: Annotated[str, typer.Option(help="SOCKS port for the check. By default, this Tor's own.")] = "",
    key_backup: Annotated[
        Path | None, typer.Option(help="Directory for the key's backup. By default, /var/backups/lntor.")
    ] = None,
    restore: Annotated[Path | None, typer.Option(help="Serve the address of this key backup.")] = None,
    start: Annotated[bool, typer.Option(help="Enable and start the systemd unit.")] = True,
    dial: Annotated[
        bool, typer.Option("--check/--no-check", help="Finish with a handshake through Tor.")
    ] = True,
    timeout: Annotated[float, typer.Option(min=1, max=86_400, help="Seconds to wait for Tor.")] = 300.0,
    root: Annotated[Path, typer.Option(help="Put every default path under this directory.")] = Path("/"),
) -> None:
    """Join a node, then set up, announce, back up and check its onion service. Safe to run again."""
    options = LntorInitOptions(
        name=name,
        user=user,
        control=control,
        directory=directory,
        metrics=metrics,
        socks=socks,
        key_backup=key_backup,
        restore=restore,
        start=start,
        dial=dial,
        timeout_s=timeout,
        root=root.absolute(),
    )
    init(token, options, typer.echo)


@app.command()
def run(config: ConfigFile = DEFAULT) -> None:
    """Manage the onion service until SIGTERM. SIGHUP reloads the targets."""
    settings = load(config)
    _configure_log(settings.log)
    if settings.service.single_hop_mode:
        structlog.get_logger().warning("not_anonymous", why="single hop mode shows where this service is")
    asyncio.run(_run(settings, config))


@app.command()
def address(config: ConfigFile = DEFAULT) -> None:
    """Print ADDRESS.onion:PORT."""
    settings = load(config)
    known = None
    if settings.service.mode == "directory":
        known = keyfile.address_in(Path(settings.service.directory))
    if known is None:
        typer.echo(_known_address(admin.call(settings.admin.socket, "GET", "/status")))
    else:
        typer.echo(f"{known}.onion:{settings.service.port}")


@app.command("status")
def show_status(config: ConfigFile = DEFAULT, as_json: AsJson = False) -> None:
    """Show the service, its targets and their health."""
    picture = admin.call(load(config).admin.socket, "GET", "/status")
    typer.echo(json.dumps(picture, indent=2) if as_json else status.text(picture))


@app.command()
def drain(target: TargetAddress, config: ConfigFile = DEFAULT) -> None:
    """Send no new connections to a target. Open connections stay."""
    _drain(config, target, "drain")


@app.command()
def undrain(target: TargetAddress, config: ConfigFile = DEFAULT) -> None:
    """Send connections to a drained target again."""
    _drain(config, target, "undrain")


@app.command()
def check(config: ConfigFile = DEFAULT, as_json: AsJson = False) -> None:
    """Check this host's Tor setup and suggest fixes. Exits with 1 on a problem."""
    found = asyncio.run(findings(load(config)))
    if as_json:
        facts = [{"level": each.level, "about": each.about, "text": each.text} for each in found]
        typer.echo(json.dumps(facts, indent=2))
    else:
        for each in found:
            typer.echo(f"{each.level:8}{each.about}: {each.text}")
    if any(each.level == BAD for each in found):
        raise typer.Exit(UNAVAILABLE)


@app.command("torrc")
def show_torrc(
    config: ConfigFile = DEFAULT,
    service: Annotated[
        bool, typer.Option(help="Include the service, so that Tor serves it before lntor starts.")
    ] = False,
) -> None:
    """Print the lines that torrc needs."""
    typer.echo(torrc(with_members(load(config)), with_service=service), nl=False)


@app.command("config")
def show_config() -> None:
    """Print every setting with its default and description."""
    typer.echo(documented_defaults(Config), nl=False)


async def _run(settings: Config, path: Path) -> None:
    stop = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    await LntorServer(settings, path).run(stop)


def _drain(config: Path, target: str, what: str) -> None:
    settings = load(config)
    picture = admin.call(settings.admin.socket, "POST", f"/{what}/target?target={quote(target, safe='')}")
    typer.echo(status.text(picture))


def _known_address(picture: dict[str, Any]) -> str:
    if not picture["address"]:
        raise TransientError("the address is not known yet: tor has not served it so far; see `lntor status`")
    return str(picture["address"])


def _configure_log(log: LntorLogConfig) -> None:
    sink: Any = LogSink(sys.stderr)
    rendering: list[Any] = [structlog.processors.JSONRenderer()]
    if log.format == "text":
        rendering = [
            escape_controls,
            structlog.dev.ConsoleRenderer(colors=bool(sys.stderr and sys.stderr.isatty())),
        ]
    structlog.configure(
        processors=[
            add_message,
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            sink.note_losses,
            *rendering,
        ],
        wrapper_class=structlog.make_filtering_bound_logger(
            logging.getLevelNamesMapping()[log.level.upper()]
        ),
        logger_factory=structlog.WriteLoggerFactory(sink),
    )
