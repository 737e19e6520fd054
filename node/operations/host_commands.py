"""The commands that keep a host's balancer and firewall equal to the membership."""

# ruff: noqa: PLC0415 - a frontend never needs what they import
import asyncio
from pathlib import Path
from typing import Annotated

import typer

from node.access.command_client import CommandClient
from node.config.default_files import SYSTEM_DIRECTORY
from node.config.model import LogConfig
from node.operations.node_options import with_node_options
from node.runtime import logs


def register(app: typer.Typer) -> None:
    app.command(rich_help_panel="Run a process")(balancer)
    firewall = typer.Typer(no_args_is_help=True, help="Guard the cluster's ports, following the membership.")
    for command in (with_node_options(enable), disable, follow):
        firewall.command()(command)
    app.add_typer(firewall, name="firewall", rich_help_panel="Cluster")


def balancer(
    config: Annotated[Path, typer.Argument(help="The file that `lnnode join` wrote.")] = SYSTEM_DIRECTORY
    / "balancer.yaml",
) -> None:
    """Keep HAProxy's servers equal to the cluster's frontends. `lnnode join` sets this up."""
    from node.config.balancer import BalancerConfig
    from node.config.loading import load
    from node.install import balancer as process

    settings = load(BalancerConfig, config, {})
    logs.configure(LogConfig(), process="balancer")
    asyncio.run(process.follow(settings))


def enable(
    node: CommandClient,
    subnet: Annotated[
        list[str] | None,
        typer.Option(help="Network from which new members may join. Repeatable. Until it is set, any."),
    ] = None,
    monitoring: Annotated[
        list[str] | None, typer.Option(help="Prometheus's address, for the admin ports. Repeatable.")
    ] = None,
) -> None:
    """Enable this host's firewall. On a backend, also that of every host that joins later; the options are the cluster's."""
    from node.install import firewall
    from node.install.host import InstallHost

    host = InstallHost()
    firewall.check_host(host)
    if subnet or monitoring or (host.config_directory / "backend.yaml").exists():
        policy = node.firewall(subnet=subnet or None, monitoring=monitoring or None, on_join=True)
        typer.echo(f"new members may join from {', '.join(policy['subnet']) or 'anywhere; see --subnet'}")
        typer.echo(
            f"Prometheus may scrape from {', '.join(policy['monitoring']) or 'nowhere; see --monitoring'}"
        )
        typer.echo("hosts that join from now on enable theirs; on the others, run `lnnode firewall enable`")
    firewall.enable(host)


def disable() -> None:
    """Remove this host's firewall rules, and stop following the membership."""
    from node.install import firewall
    from node.install.host import InstallHost

    firewall.disable(InstallHost())


def follow() -> None:
    """Keep this host's rules current. The unit `lnnode-firewall` runs this."""
    from node.install import firewall

    logs.configure(LogConfig(), process="firewall")
    firewall.follow()
