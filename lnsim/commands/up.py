"""`lnsim up`: a regtest network that keeps running, for an application to connect to."""

import json
import select
import signal
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from lnsim.commands.options import FALLS_SHORT, fail, refusing
from lnsim.scenario.library import find

if TYPE_CHECKING:
    from lnsim.testing import Cluster

CHECK_S = 1.0  # whether a process has failed


@refusing()
def up(
    file: Annotated[
        Path | None,
        typer.Argument(
            help="A scenario whose `topology` is built; nothing else of it runs. Default: two peers."
        ),
    ] = None,
    *,
    lnd: Annotated[bool, typer.Option(help="Serve LND's REST and gRPC API in front of the node.")] = True,
    as_json: Annotated[bool, typer.Option("--json", help="Print one line of JSON instead.")] = False,
) -> None:
    """Keep a regtest network running until Ctrl-C, and print how to connect an application."""
    from lnsim.testing import Cluster  # noqa: PLC0415 - loads a whole node

    cluster = Cluster.from_file(find(file), tcp=True, lnd=lnd) if file else Cluster(tcp=True, lnd=lnd)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        with cluster:
            details = _details(cluster)
            typer.echo(json.dumps(details) if as_json else _text(details))
            keyboard = [sys.stdin] if sys.stdin.isatty() else []
            keys = "Enter mines a block. " * len(keyboard)
            typer.echo(f"\n{keys}Ctrl-C stops the network, and deletes its data.", err=True)
            while not cluster.failures:
                if select.select(keyboard, [], [], CHECK_S)[0]:
                    if sys.stdin.readline():
                        typer.echo(f"mined block {cluster.mine()}", err=True)
                    else:
                        keyboard.clear()
            fail("; ".join(cluster.failures), FALLS_SHORT)
    except KeyboardInterrupt:
        typer.echo("lnsim: the network is stopped", err=True)


def _details(cluster: "Cluster") -> dict[str, Any]:
    lnd = cluster.lnd_endpoint
    return {
        "node_id": cluster.node_id,
        "address": cluster.address,
        "api": cluster.api,
        "api_password": cluster.api_password,
        "config": str(cluster.config),
        "lnd": lnd
        and {
            "rest": lnd.rest,
            "rpc": lnd.rpc,
            "certificate": str(lnd.certificate),
            "macaroon": str(lnd.macaroon),
        },
        "chain": cluster.chain_url,
        "peers": {
            peer.name: {"node_id": peer.node_id, "address": peer.address, "api": peer.api}
            for peer in cluster.peers
        },
    }


def _text(details: dict[str, Any]) -> str:
    rows = [
        ("node", f"{details['node_id']}@{details['address']}"),
        ("  commands", f"lnnode info --config {details['config']}"),
        ("  Python", f"lnsim.client.Client({details['api']!r}, {details['api_password']!r})"),
        *((f"  LND {name}", value) for name, value in (details["lnd"] or {}).items()),
    ]
    for name, peer in details["peers"].items():
        rows.append((name, f"{peer['node_id']}@{peer['address']}"))
        if peer["api"]:
            rows.append(("  commands", f"lnnode info --api {peer['api']}"))
    rows.append(("bitcoind RPC", details["chain"]))
    width = max(len(name) for name, _ in rows)
    return "\n".join(f"{name:{width}}  {value}" for name, value in rows)
