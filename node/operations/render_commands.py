"""The subcommands of `lnnode render`. Each imports its renderer when it runs."""

# ruff: noqa: PLC0415 - a frontend never needs the templates
from pathlib import Path
from typing import Annotated

import typer

from node.access.command_client import CommandClient
from node.errors import Refused
from node.inputs.files import read_text
from node.inputs.json_files import parse_json
from node.install.render.membership import EXAMPLE, Deployment, RenderedFiles, checked
from node.operations.node_options import with_node_options

Out = Annotated[
    Path | None, typer.Option(help="Write the files into this directory instead of printing them.")
]
Example = Annotated[
    bool, typer.Option("--example", help="Render an example to edit, for a cluster that is set up by hand.")
]
Members = Annotated[
    Path | None, typer.Option(help="Read the output of `lnnode members --json` instead of asking the node.")
]
Port = Annotated[int, typer.Option(min=1, max=65_535, help="The balancer's port for peers.")]
Image = Annotated[str, typer.Option(help="The image built from deploy/container/Containerfile.")]
Wallet = Annotated[
    str,
    typer.Option(
        help="Use this wallet of bitcoind instead of the built-in one. Files of 0.3.0 had `lnnode`."
    ),
]
Network = Annotated[str, typer.Option(help="Render a new node on this Bitcoin network, without asking one.")]
Frontends = Annotated[
    int | None, typer.Option(min=1, max=256, help="Number of frontends. By default, as many as have joined.")
]


def register(app: typer.Typer) -> None:
    render = typer.Typer(no_args_is_help=True, help="Generate deployment files from the live membership.")
    for command in (haproxy, nftables, prometheus, systemd, kubernetes, compose):
        render.command()(with_node_options(command))
    app.add_typer(render, name="render", rich_help_panel="Setup")


def haproxy(
    node: CommandClient,
    bind: Annotated[
        list[str] | None, typer.Option(help="Address on which peers connect. Repeatable. By default, all.")
    ] = None,
    port: Port = 9735,
    metrics: Annotated[
        str, typer.Option(help="Address of HAProxy's metrics. By default, port 8404 of the balancer.")
    ] = "",
    max_connections: Annotated[int, typer.Option(min=1, help="Each takes two open files.")] = 40_000,
    out: Out = None,
    example: Example = False,
    members: Members = None,
    max_connections_per_address: Annotated[
        int, typer.Option(min=1, help="At a time, from one IP address.")
    ] = 20,
) -> None:
    """Render haproxy.cfg: a TCP balancer with health checks and the PROXY protocol."""
    from node.install.render.haproxy import haproxy as render

    cluster = _membership(node, example, members)
    _emit(
        render(
            cluster,
            bind=bind or (),
            port=port,
            metrics=metrics,
            max_connections=max_connections,
            per_address=max_connections_per_address,
        ),
        out,
    )


def nftables(
    node: CommandClient,
    host: Annotated[
        str, typer.Option(help="Render only the roles of the host with this IP address. By default, all.")
    ] = "",
    monitoring: Annotated[list[str] | None, typer.Option(help="Prometheus's address. Repeatable.")] = None,
    subnet: Annotated[
        list[str] | None, typer.Option(help="Network of future members; only it may join. Repeatable.")
    ] = None,
    operators: Annotated[
        list[str] | None,
        typer.Option(help="Close every other port of the host too, but SSH from this network. Repeatable."),
    ] = None,
    port: Port = 9735,
    api_port: Annotated[
        int | None, typer.Option(min=1, max=65_535, help="Port of a TCP API, for operators and Tor hosts.")
    ] = None,
    database_port: Annotated[
        list[int] | None,
        typer.Option(
            min=1,
            max=65_535,
            help="A port of PostgreSQL, Patroni or etcd, for backends and database hosts. Repeatable.",
        ),
    ] = None,
    bitcoind_port: Annotated[
        list[int] | None,
        typer.Option(
            min=1,
            max=65_535,
            help="An RPC or ZMQ port, for backends only. Repeatable. With several bitcoinds, by default those of --host.",
        ),
    ] = None,
    out: Out = None,
    example: Example = False,
    members: Members = None,
    database_host: Annotated[
        list[str] | None,
        typer.Option(
            help="A database host besides those in `database` and the connected replicas. Repeatable."
        ),
    ] = None,
) -> None:
    """Render nftables.conf: each port of the cluster is open only to the hosts that need it."""
    from node.install.render.nftables import EXAMPLE_FIREWALL, FirewallOptions, bitcoind_ports
    from node.install.render.nftables import nftables as render

    base = EXAMPLE_FIREWALL if example else FirewallOptions()
    several = [] if example or members else node.cluster()["backend"]["bitcoinds"]
    known = bitcoind_ports([url for each in several for url in (each["url"], each["zmq"])], host)
    wall = FirewallOptions(
        host=host,
        monitoring=monitoring or base.monitoring,
        operators=operators or base.operators,
        subnet=subnet or (),
        port=port,
        api_port=api_port or base.api_port,
        database_ports=database_port or base.database_ports,
        database_hosts=database_host or (),
        bitcoind_ports=bitcoind_port or known or base.bitcoind_ports,
    )
    _emit(render(_membership(node, example, members), wall), out)


def prometheus(
    node: CommandClient,
    out: Out = None,
    example: Example = False,
    members: Members = None,
    alertmanager: Annotated[
        list[str] | None,
        typer.Option(help="HOST or HOST:PORT of an Alertmanager. Repeatable. By default, localhost:9093."),
    ] = None,
    static: Annotated[
        bool, typer.Option("--static", help="List today's members, instead of using HTTP service discovery.")
    ] = False,
) -> None:
    """Render prometheus.yml; with --out, also the alert rules and the Grafana dashboard."""
    from node.install.render.prometheus import prometheus as render

    files, notes = render(
        _membership(node, example, members), alertmanagers=alertmanager or (), static=static
    )
    if out is None:
        files = {"prometheus.yml": files["prometheus.yml"]}
        notes += ("it loads alerts.yml from its directory; --out writes that too",)
    _emit(RenderedFiles(files, notes), out)


def systemd(
    node: CommandClient,
    member: Annotated[str, typer.Option(help="Render only this member's unit.")] = "",
    program: Annotated[
        Path | None, typer.Option(help="Path of `lnnode` on the target host. By default, as on this one.")
    ] = None,
    out: Out = None,
    example: Example = False,
    members: Members = None,
) -> None:
    """Render the systemd units, which `lnnode init` and `lnnode join` also install."""
    from node.install.render.systemd import EXAMPLE_PROGRAM
    from node.install.render.systemd import systemd as render

    program = program or (EXAMPLE_PROGRAM if example else None)
    _emit(render(_membership(node, example, members), member=member, program=program), out)


def kubernetes(
    node: CommandClient,
    image: Image = "localhost/lnnode",
    network: Network = "",
    frontends: Frontends = None,
    out: Out = None,
    example: Example = False,
    members: Members = None,
    join: Annotated[
        bool,
        typer.Option("--join", help="Only frontends, which join a running cluster with a reusable token."),
    ] = False,
    wallet: Wallet = "",
) -> None:
    """Render Kubernetes manifests: backends on PostgreSQL, and frontends behind a LoadBalancer."""
    from node.install.render import containers

    if join and wallet:
        raise Refused("--wallet: is for backends, and --join renders only frontends; leave one out")
    cluster = _membership(node, example, members, network)
    if join:
        _emit(containers.kubernetes_joining(cluster, image=image, frontends=frontends), out)
    else:
        _emit(containers.kubernetes(cluster, image=image, frontends=frontends, wallet=wallet), out)


def compose(
    node: CommandClient,
    image: Image = "localhost/lnnode",
    network: Network = "",
    frontends: Frontends = None,
    out: Out = None,
    example: Example = False,
    members: Members = None,
    wallet: Wallet = "",
) -> None:
    """Render compose.yaml: a backend, frontends and HAProxy on one Docker host."""
    from node.install.render.containers import compose as render

    cluster = _membership(node, example, members, network)
    _emit(render(cluster, image=image, frontends=frontends, wallet=wallet), out)


def _membership(node: CommandClient, example: bool, members: Path | None, network: str = "") -> Deployment:
    given = [
        name for name, on in (("--example", example), ("--members", members), ("--network", network)) if on
    ]
    if len(given) > 1:
        raise Refused(f"{' and '.join(given)} exclude each other; give one")
    if example:
        return EXAMPLE
    if network:
        from node.install.render.containers import new_node

        return new_node(network)
    if members is None:
        return checked(node.members(), "the backend's answer")
    try:
        listed = parse_json(read_text(members).encode(), str(members))
    except Refused as error:
        raise Refused(f"--members: {error}; save the output of `lnnode members --json`") from error
    return checked(listed, str(members))


def _emit(rendered: RenderedFiles, out: Path | None) -> None:
    for note in rendered.notes:
        typer.echo(f"note: {note}", err=True)
    if out is not None:
        for name, text in rendered.files.items():
            _write(out / name, text)
            typer.echo(out / name)
    elif len(rendered.files) == 1:
        typer.echo("".join(rendered.files.values()), nl=False)
    else:
        for name, text in rendered.files.items():
            typer.echo(("---\n" if name.endswith(".yaml") else "") + f"# {name}\n{text}")


def _write(path: Path, text: str) -> None:
    """Write atomically, since a reload may read the file at any moment."""
    draft = path.with_name(f".{path.name}.new")
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        draft.write_text(text)
        draft.chmod(0o644)
        draft.replace(path)
    except OSError as error:
        raise Refused(f"--out: {path}: {error.strerror}; name a directory that you may write to") from error
