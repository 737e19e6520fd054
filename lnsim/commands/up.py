"""`lnsim up`: a regtest network that keeps running, for an application to connect to."""

import asyncio
import gc
import json
import os
import secrets
import shlex
import signal
import sys
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from lnsim.commands.options import INTERRUPTED, refusing
from lnsim.devnet.commands import Mine
from lnsim.devnet.directory import Manifest, NetworkDirectory, as_stored
from lnsim.devnet.forwarding import listen_hosts
from lnsim.process.fork_server import ForkServer
from lnsim.process.run_directory import make_run_directory, remove_run_directory
from lnsim.scenario.workloads import HUB
from node.errors import Refused
from node.inputs.text import printable

if TYPE_CHECKING:
    from lnsim.devnet.serve import ServedNetwork

WARNING = (
    "warning: listening on {}. Every API asks for a password, macaroon or rune, and peer ports for the node's id; "
    "ZMQ and the web page stay on loopback. Only LND's API and gRPC are encrypted, so use a network that you trust."
)


@refusing()
def up(
    file: Annotated[
        Path | None,
        typer.Argument(
            help="A scenario, whose `topology` is built and nothing else run; a Polar network; or a sim-ln file. "
            "Default: two peers."
        ),
    ] = None,
    *,
    lnd: Annotated[bool, typer.Option(help="Serve LND's REST and gRPC API in front of the node.")] = True,
    as_json: Annotated[bool, typer.Option("--json", help="Print one line of JSON instead.")] = False,
    path: Annotated[
        Path | None,
        typer.Option(
            "--dir", metavar="DIR", help="Keep the network in this directory, or resume the one in it."
        ),
    ] = None,
    detach: Annotated[
        bool, typer.Option("--detach", "-d", help="Go on in the background, until `lnsim net down`.")
    ] = False,
    web: Annotated[
        bool, typer.Option("--web", help="Serve a page that draws and changes the network.")
    ] = False,
    node: Annotated[
        str,
        typer.Option(metavar="NAME", help="The node of a Polar network or sim-ln file that becomes ours."),
    ] = "",
    listen: Annotated[
        str,
        typer.Option(
            metavar="ADDRESS",
            help="Also listen on this address, for a phone or a container; 0.0.0.0 for all.",
        ),
    ] = "",
) -> None:
    """Keep a regtest network running until Ctrl-C, and print how to connect an application."""
    hosts = listen_hosts(listen) if listen else []
    leave_terminal = _fork_to_background() if detach else None
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt), ExitStack() as held:
        if path is None:
            held.callback(remove_run_directory, place := make_run_directory("run"))
        directory = NetworkDirectory(path or place)
        directory.lock()
        held.callback(directory.unlock)
        forks = held.enter_context(closing(directory.fork_server(with_lnd_api=lnd)))
        _prepare(directory, file, node, is_kept=path is not None, has_lnd_api=lnd)
        session = _Session(
            directory, is_kept=path is not None, as_json=as_json, leave_terminal=leave_terminal
        )
        asyncio.run(session.run(forks, hosts, web=web))
    _tell("lnsim: the network is stopped")


def _prepare(
    directory: NetworkDirectory, file: Path | None, node: str, *, is_kept: bool, has_lnd_api: bool
) -> None:
    """Write the plan of a new network, or check that the arguments mean the one that is there. Raises Refused."""
    manifest = directory.read_manifest() if directory.has_network else Manifest()
    plan = directory.read_plan() if directory.has_network else None
    if plan is None and directory.node(HUB).exists():
        raise Refused(f"{directory.path}: lacks state/plan.json; restore a snapshot")
    if plan is None or file is not None or node:
        from lnsim.commands.importer import topologies  # noqa: PLC0415 - a resume needs none of these
        from lnsim.devnet.nodes import check_plan  # noqa: PLC0415 - the fork server loads meanwhile

        imported = topologies.read_plan(file, node)
        source = as_stored(imported.plan.topology)
        if plan is not None and plan.is_built and source != plan.source:
            raise Refused(
                f"{directory.path}: has a network that was built from something else; leave {file or '--node'} out "
                "to resume it, or name a new directory"
            )
        if plan is None or not plan.is_built:
            imported = topologies.with_installed_programs(imported)
            plan = imported.plan
            check_plan(plan, is_kept=is_kept)
            plan.source, plan.seed = source, secrets.randbits(32)
            manifest.mine_every_s = plan.topology.chain.block_interval_s if is_kept else None
            for note in imported.notes:
                _tell(note)
    plan.serve_lnd_api_of_hub(is_served=has_lnd_api)
    directory.write(manifest)
    directory.write(plan)


def _fork_to_background() -> Callable[[Path], None]:
    """Returns in the child, with the function by which it lets the parent exit. The parent exits as the child does."""
    reading, writing = os.pipe()
    if pid := os.fork():
        os.close(writing)
        try:
            is_up = bool(os.read(reading, 1))
        except KeyboardInterrupt:
            os.kill(pid, signal.SIGTERM)
            os.waitpid(pid, 0)
            raise typer.Exit(INTERRUPTED) from None
        raise typer.Exit(0 if is_up else abs(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])))
    os.close(reading)
    os.setsid()

    def leave_terminal(log: Path) -> None:
        with Path(os.devnull).open("r+b") as nothing, log.open("ab") as errors:
            for source, target in ((nothing, 0), (nothing, 1), (errors, 2)):
                os.dup2(source.fileno(), target)
        with suppress(BrokenPipeError):
            os.write(writing, b"1")
        os.close(writing)

    return leave_terminal


def _tell(text: str) -> None:
    with suppress(OSError):  # the terminal is closed
        typer.echo(printable(text), err=True)


class _Session:
    """The terminal's side of a running network."""

    def __init__(
        self,
        directory: NetworkDirectory,
        *,
        is_kept: bool,
        as_json: bool,
        leave_terminal: Callable[[Path], None] | None,
    ) -> None:
        self._directory, self._is_kept, self._as_json = directory, is_kept, as_json
        self._leave_terminal = leave_terminal
        self._log = directory.logs / "network.log"
        self._is_up = False

    async def run(self, forks: ForkServer, hosts: list[str], *, web: bool) -> None:
        gc.disable()  # collections take a quarter of this import's time, and free nothing
        from lnsim.devnet.serve import serving  # noqa: PLC0415 - the fork server loads meanwhile

        gc.freeze()
        gc.enable()
        loop, task = asyncio.get_running_loop(), asyncio.current_task()
        assert task is not None
        stopping = asyncio.Event()

        def stop() -> None:
            if not stopping.is_set():  # a second signal must not cut the shutdown short
                stopping.set()
                task.cancel()

        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            if signal.getsignal(number) is not signal.SIG_IGN:  # as under nohup
                loop.add_signal_handler(number, stop)
        with suppress(asyncio.CancelledError):
            async with serving(self._directory, forks, self._say, hosts, web=web) as served:
                served.network.restarts_killed = not self._is_kept
                self._announce(served, hosts)
                await served.controller.down_requested.wait()
                stopping.set()

    def _say(self, kind: str, text: str) -> None:
        with suppress(OSError), self._log.open("a") as log:
            log.write(f"{datetime.now().astimezone():%F %T} {text}\n")
        if (self._leave_terminal is None) if self._is_up else (kind == "bad" or self._is_kept):
            _tell(text)

    def _announce(self, served: "ServedNetwork", hosts: list[str]) -> None:
        details = _details(served)
        if hosts:
            _tell(WARNING.format(", ".join(hosts)))
        typer.echo(json.dumps(details) if self._as_json else _text(details))
        self._is_up = True
        data = f"keeps its data in {self._directory.path}" if self._is_kept else "deletes its data"
        if self._leave_terminal is not None:
            typer.echo(f"\n`lnsim net down` stops the network, and {data}.", err=True)
            self._leave_terminal(self._log)
            return
        has_keyboard = sys.stdin is not None and sys.stdin.isatty()
        typer.echo(
            f"\n{'Enter mines a block. ' * has_keyboard}Ctrl-C stops the network, and {data}.", err=True
        )
        if has_keyboard:
            asyncio.get_running_loop().add_reader(0, self._on_key, served)

    def _on_key(self, served: "ServedNetwork") -> None:
        async def mine() -> None:
            answer = await served.controller.answer(Mine())
            _tell(answer.get("error") or f"mined block {answer['result']['height']}")

        line = b""
        with suppress(OSError):
            line = os.read(0, 4_096)
        if line:
            served.network.in_background(mine())
        else:
            asyncio.get_running_loop().remove_reader(0)


def _details(served: "ServedNetwork") -> dict[str, Any]:
    from lnsim.devnet.connections import connections  # noqa: PLC0415 - loaded by now

    network, entries = served.network, connections(served.network)
    hub = entries[HUB]

    def lnd(fields: dict[str, str]) -> dict[str, str] | None:
        keys = {
            "rest": "lnd_rest",
            "rpc": "lnd_grpc",
            "certificate": "lnd_cert_path",
            "macaroon": "lnd_macaroon_path",
        }
        return {name: fields[key] for name, key in keys.items()} if "lnd_rest" in fields else None

    peers = {
        name: {
            "node_id": node.node_id,
            "address": node.address,
            "api": node.api_socket or None,
            "implementation": node.implementation,
            "lnd": lnd(entries[name]),
            "shell": f"lnsim net shell {name} --dir {shlex.quote(str(network.directory.path))}",
        }
        for name, node in network.nodes.items()
        if name != HUB
    }
    return {
        **{key: hub[key] for key in ("node_id", "address", "api", "api_password", "config")},
        "lnd": lnd(hub),
        "chain": network.login_url,
        "peers": peers,
        "dir": str(network.directory.path),
        "pid": os.getpid(),
        "web": served.web_url,
    }


def _text(details: dict[str, Any]) -> str:
    rows = [
        ("node", f"{details['node_id']}@{details['address']}"),
        ("  commands", f"lnnode info --config {shlex.quote(details['config'])}"),
        ("  Python", f"lnsim.client.Client({details['api']!r}, {details['api_password']!r})"),
        *((f"  LND {name}", value) for name, value in (details["lnd"] or {}).items()),
    ]
    for name, peer in details["peers"].items():
        rows.append((name, f"{peer['node_id']}@{peer['address']}"))
        rows.append(
            ("  commands", f"lnnode info --api {shlex.quote(peer['api'])}" if peer["api"] else peer["shell"])
        )
        rows += ((f"  LND {field}", value) for field, value in (peer["lnd"] or {}).items())
    rows.append(("bitcoind RPC", details["chain"]))
    rows.append(("connections", f"{details['dir']}/.env and connections.json"))
    rows += [("web page", details["web"])] * bool(details["web"])
    width = max(len(name) for name, _ in rows)
    return "\n".join(f"{name:{width}}  {value}" for name, value in rows)
