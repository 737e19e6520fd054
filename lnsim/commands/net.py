"""`lnsim net`: inspects and changes the network of `lnsim up`, from any terminal."""

import json
import os
import shlex
import shutil
import tempfile
import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from subprocess import call
from typing import Annotated, Any

import psutil
import typer

from lnsim.commands.options import FALLS_SHORT, fail, refusing
from lnsim.devnet import commands as c
from lnsim.devnet.commands import NotRunning, locate, send
from lnsim.devnet.directory import NetworkDirectory
from lnsim.devnet.logs import log_path, read_lines
from lnsim.devnet.process_tree import kill_sessions, memory_mb
from node.errors import Refused
from node.inputs.text import printable, quoted

POLL_S = 0.1
DOWN_S = 120.0
LAST_EVENTS = 5

net_app = typer.Typer(help="Inspect and change a network of `lnsim up`.", no_args_is_help=True)
snapshot_app = typer.Typer(help="Save and restore the whole network, running or not.", no_args_is_help=True)

Directory = Annotated[
    Path | None,
    typer.Option(
        "--dir", metavar="DIR", envvar="LNSIM_DIR", help="The network. Default: the one that is running."
    ),
]
AsJson = Annotated[bool, typer.Option("--json", help="Print the result as JSON.")]
Node = Annotated[str, typer.Argument(help="A node's name; ours is hub.")]
Process = Annotated[str, typer.Argument(help="A node, or one process: chain, backend, f1, lnd-api ...")]
Amount = Annotated[str, typer.Argument(help="In sat, or such as 50k, 1500msat or 0.01btc.")]
Confirm = Annotated[bool, typer.Option("--mine/--no-mine", help="Mine until it is confirmed.")]
Snapshot = Annotated[str, typer.Argument(help="The snapshot's name.")]


@refusing()
def _do(path: Path | None, command: c.Command, as_json: bool = False) -> None:
    result = send(locate(path), command)
    typer.echo(json.dumps(result) if as_json else _plain(result["text"]))


def _plain(text: str) -> str:
    return "\n".join(map(printable, text.split("\n")))


@net_app.command()
@refusing()
def status(*, path: Directory = None, as_json: AsJson = False) -> None:
    """Show the chain, nodes, channels, processes, memory, jobs and snapshots."""
    directory = locate(path)
    state, running = send(directory, c.Status()), directory.read_running()
    state["memory_mb"] = memory_mb(running, directory.path) if running else 0
    typer.echo(json.dumps(state) if as_json else _plain(_status_text(state)))


def _status_text(state: dict[str, Any]) -> str:
    chain = state["chain"]
    head = "the chain does not answer"
    if chain["height"] is not None:
        head = f"block {chain['height']}, {chain['mempool']} in the mempool, {chain['sat_per_vbyte'] or '?'} sat/vB"
        head += f", a block every {chain['mine_every_s']:g} s" if chain["mine_every_s"] else ""
    nodes = [
        (
            node["name"],
            node["implementation"],
            "up" if node["answers"] else "no answer" if node["is_up"] else "down",
            "" if node["wallet_sat"] is None else f"{node['wallet_sat']:,}",
            f"{node['node_id'][:16]}…@{node['address']}",
        )
        for node in state["nodes"]
    ]
    channels = [
        (
            channel["channel_id"][:8],
            " - ".join(name[:16] for name in channel["nodes"]),
            f"{channel['capacity_sat']:,}",
            " / ".join(f"{msat // 1_000:,}" for msat in channel["balances_msat"]),
            channel["htlcs"],
            channel["state"],
        )
        for channel in state["channels"]
    ]
    processes = [
        (p["name"], p["node"] or "", p["pid"] or "", "up" if p["is_up"] else "down")
        for p in state["processes"]
    ]
    jobs = [(job["job"], job["state"], job["text"], job["error"]) for job in state["jobs"]]
    news = [event for event in state["events"] if "text" in event][-LAST_EVENTS:]
    parts = [
        f"{state['directory']}: {head}",
        _table(("NODE", "RUNS", "STATE", "WALLET SAT", "ADDRESS"), nodes),
        _table(("CHANNEL", "BETWEEN", "CAPACITY SAT", "BALANCES SAT", "HTLCS", "STATE"), channels),
        _table(("PROCESS", "NODE", "PID", "STATE"), processes),
        f"memory: {state['memory_mb']:,} MB",
        _table(("JOB", "STATE", "WORKLOAD", ""), jobs),
        f"snapshots: {', '.join(state['snapshots'])}" if state["snapshots"] else "",
        "\n".join(
            f"{time.strftime('%T', time.localtime(event['time_s']))} {event['text']}" for event in news
        ),
    ]
    return "\n\n".join(filter(None, parts))


def _table(head: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    cells = [list(map(str, row)) for row in (head, *rows)]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    lines = ("  ".join(map(str.ljust, row, widths)).rstrip() for row in cells)
    return "\n".join(lines) if len(cells) > 1 else ""


@net_app.command()
def mine(
    blocks: Annotated[int, typer.Argument(min=1, max=c.MAX_BLOCKS, help="How many.")] = 1,
    *,
    path: Directory = None,
    as_json: AsJson = False,
) -> None:
    """Mine blocks, and wait until the nodes have seen them."""
    _do(path, c.Mine(blocks), as_json)


@net_app.command()
def automine(
    every: Annotated[str, typer.Argument(help="Such as 30s or 10min; or off.")], *, path: Directory = None
) -> None:
    """Mine a block at an interval, also after a restart."""
    _do(path, c.Automine(every))


@net_app.command()
def fund(
    target: Annotated[str, typer.Argument(help="A node or a regtest address.")],
    amount: Amount,
    *,
    confirm: Confirm = True,
    path: Directory = None,
    as_json: AsJson = False,
) -> None:
    """Send coins on-chain from the miner's wallet."""
    _do(path, c.Fund(target, amount, confirm), as_json)


@net_app.command()
def feerate(
    sat_per_vbyte: Annotated[
        float, typer.Argument(min=1, max=10_000, help="The estimate for every target, in sat/vB.")
    ],
    *,
    least: Annotated[
        float,
        typer.Option(
            "--min", metavar="RATE", min=1, max=10_000, help="Blocks leave out what pays less, in sat/vB."
        ),
    ] = 1,
    path: Directory = None,
) -> None:
    """Set the chain's fee estimates."""
    _do(path, c.Feerate(sat_per_vbyte, least))


@net_app.command()
def add(
    name: Annotated[str, typer.Argument(help="The new node's name.")],
    implementation: Annotated[str, typer.Argument(help="ours, lnd, cln or eclair.")] = "ours",
    *,
    lnd_api: Annotated[
        bool, typer.Option("--lnd-api", help="Serve LND's API in front of a node of ours.")
    ] = False,
    path: Directory = None,
    as_json: AsJson = False,
) -> None:
    """Add a node with a funded wallet."""
    if implementation not in ("ours", "lnd", "cln", "eclair"):
        fail(f"implementation: {quoted(implementation)} is not one of ours, lnd, cln, eclair")
    _do(path, c.Add(name, implementation, lnd_api), as_json)  # type: ignore[arg-type]  # checked above


@net_app.command("open")
def open_channel(
    node: Node,
    peer: Node,
    amount: Amount = "1M",
    *,
    push: Annotated[str, typer.Option(metavar="AMOUNT", help="Give the peer this much of it.")] = "0",
    private: Annotated[bool, typer.Option("--private", help="Do not announce it.")] = False,
    confirm: Confirm = True,
    path: Directory = None,
    as_json: AsJson = False,
) -> None:
    """Open a channel, which NODE funds."""
    _do(path, c.Open(node, peer, amount, push, private, confirm), as_json)


@net_app.command()
def close(
    node: Node,
    channel: Annotated[str, typer.Argument(help="The peer's name, or the beginning of the channel's id.")],
    *,
    force: Annotated[
        bool, typer.Option("--force", help="Force close: NODE broadcasts its commitment.")
    ] = False,
    confirm: Confirm = True,
    path: Directory = None,
    as_json: AsJson = False,
) -> None:
    """Close a channel of NODE."""
    _do(path, c.Close(node, channel, force, confirm), as_json)


@net_app.command()
def invoice(
    node: Node,
    amount: Amount,
    description: Annotated[str, typer.Argument(help="The invoice's description.")] = "",
    *,
    path: Directory = None,
) -> None:
    """Print a new invoice of NODE."""
    _do(path, c.Invoice(node, amount, description))


@net_app.command()
def pay(
    node: Node,
    target: Annotated[str, typer.Argument(help="A BOLT 11 invoice, or a node to pay AMOUNT.")],
    amount: Amount = "",
    *,
    path: Directory = None,
    as_json: AsJson = False,
) -> None:
    """Pay from NODE. A payment that fails is an error."""
    _do(path, c.Pay(node, target, amount), as_json)


@net_app.command()
def stop(name: Process, *, path: Directory = None) -> None:
    """Shut a node or one process down. The rest goes on."""
    _do(path, c.Stop(name))


@net_app.command()
def kill(name: Process, *, path: Directory = None) -> None:
    """Send a node or one process SIGKILL. It stays down."""
    _do(path, c.Stop(name, kill=True))


@net_app.command()
def start(name: Process, *, path: Directory = None) -> None:
    """Start a node or process that is down, and wait until its channels are usable."""
    _do(path, c.Start(name))


@net_app.command()
@refusing()
def logs(
    name: Annotated[
        str, typer.Argument(help="A node or a process; network has the events of the whole.")
    ] = "network",
    *,
    lines: Annotated[
        int, typer.Option("--lines", "-n", metavar="N", min=0, help="How many of the last lines.")
    ] = 50,
    follow: Annotated[bool, typer.Option("--follow", "-f", help="Go on printing new lines.")] = False,
    path: Directory = None,
) -> None:
    """Print a log, also of a network that is stopped."""
    log = log_path(locate(path), name)
    new, end = read_lines(log)
    del new[: max(0, len(new) - lines)]
    with suppress(KeyboardInterrupt):
        while True:
            typer.echo("".join(f"{line}\n" for line in new), nl=False)
            if not follow:
                return
            time.sleep(POLL_S)
            new, end = read_lines(log, end) if log.exists() else ([], 0)


@net_app.command()
@refusing()
def connect(
    name: Annotated[str, typer.Argument(help="A node, or chain.")] = "hub",
    *,
    show_qr: Annotated[
        bool, typer.Option("--qr", help="Print lndconnect for REST, or else the node's URI, as a QR code.")
    ] = False,
    for_rpc: Annotated[bool, typer.Option("--rpc", help="With --qr: lndconnect for gRPC.")] = False,
    path: Directory = None,
    as_json: AsJson = False,
) -> None:
    """Print a node's addresses and credentials; under --listen, those for another machine."""
    fields = send(locate(path), c.Connection(name))["fields"]
    if for_rpc and not show_qr:
        raise Refused("--rpc: chooses a QR code; add --qr")
    if not show_qr:
        width = max(map(len, fields))
        rows = (f"{key:{width}}  {printable(value)}" for key, value in fields.items())
        typer.echo(json.dumps(fields) if as_json else "\n".join(rows))
        return
    from node.runtime.qr import terminal_lines  # noqa: PLC0415 - few commands need it

    if not (uri := fields.get("lndconnect" if for_rpc else "lndconnect_rest") or fields.get("uri")):
        raise Refused("--qr: the chain has no URI; name a node")
    typer.echo("\n".join([*terminal_lines(uri, keep_case=True), uri]), color=True)


@net_app.command()
@refusing()
def shell(
    name: Annotated[str, typer.Argument(help="A node, or chain.")] = "hub",
    *,
    line: Annotated[str, typer.Option("--command", "-c", metavar="LINE", help="Run this line instead.")] = "",
    path: Directory = None,
) -> None:
    """Open a shell in which the node's own command line and bitcoin-cli need no options."""
    directory = locate(path)
    places = {script.parent.name: script.parent for script in sorted(directory.path.glob("bin/*/*"))}
    if name not in places:
        raise Refused(f"there is no node {quoted(name)}; there are: {', '.join(places)}")
    setup = (
        f'export PATH={shlex.quote(str(places[name]))}:"$PATH" LNSIM_DIR={shlex.quote(str(directory.path))}'
    )
    if line:
        raise typer.Exit(call(["/bin/sh", "-c", f"{setup}\n{line}"]))
    typer.echo(
        f"ready for {name}: {', '.join(sorted(script.name for script in places[name].iterdir()))}", err=True
    )
    with tempfile.NamedTemporaryFile("w") as profile:
        # After the user's own profile, which may put another node's programs first.
        own = '[ -n "$BASH" ] && [ -f ~/.bashrc ] && . ~/.bashrc; unalias lnnode lncli lightning-cli eclair-cli bitcoin-cli 2>/dev/null'
        profile.write(f'{own}\n{setup}\nPS1={shlex.quote(f"({name}) ")}"$PS1"\n')
        profile.flush()
        argv = [bash, "--rcfile", profile.name, "-i"] if (bash := shutil.which("bash")) else ["/bin/sh", "-i"]
        raise typer.Exit(call(argv, env={**os.environ, "ENV": profile.name}))


@net_app.command()
def run(
    words: Annotated[
        list[str],
        typer.Argument(
            metavar="WORKLOAD", help="A workload and its fields, such as `reorg depth=3`; or a scenario file."
        ),
    ],
    *,
    duration: Annotated[
        str,
        typer.Option(
            "--for", metavar="TIME", help="How long it goes on or repeats. Default: 30s, or the file's."
        ),
    ] = "",
    wait: Annotated[
        bool, typer.Option("--wait", help="Return when it has ended, and print its counts.")
    ] = False,
    path: Directory = None,
    as_json: AsJson = False,
) -> None:
    """Start a fault or workload of a scenario, as a job in the background."""
    is_file = len(words) == 1 and not words[0].isidentifier()
    line, file = ("", str(Path(words[0]).resolve())) if is_file else (shlex.join(words), "")
    _do(path, c.Run(line, file, duration, wait, str(Path.cwd())), as_json)


@net_app.command()
def cancel(job: Annotated[int, typer.Argument(help="Its number.")], *, path: Directory = None) -> None:
    """End a job, and lift its fault."""
    _do(path, c.Cancel(job))


@net_app.command()
@refusing()
def down(*, path: Directory = None) -> None:
    """Stop the network, and wait until its processes are gone."""
    directory = locate(path)
    running = directory.read_running()
    try:
        text = send(directory, c.Down())["text"]
    except NotRunning:
        if not (count := _kill_leftovers(directory)):
            raise
        typer.echo(f"ended {count} processes that the last run had left")
        return
    deadline_s = time.monotonic() + DOWN_S
    with suppress(psutil.NoSuchProcess):
        while running and psutil.Process(running.pid).status() != psutil.STATUS_ZOMBIE:
            if time.monotonic() > deadline_s:
                fail(f"process {running.pid} is still there after {DOWN_S:g} s; kill it", FALLS_SHORT)
            time.sleep(POLL_S)
    typer.echo(text)


@snapshot_app.command()
def save(
    name: Snapshot,
    *,
    replace: Annotated[bool, typer.Option("--replace", help="Overwrite one of this name.")] = False,
    path: Directory = None,
) -> None:
    """Save the chain and every node. The processes pause while their files are copied."""
    _change_snapshot(path, c.Save(name, replace))


@snapshot_app.command()
def restore(name: Snapshot, *, path: Directory = None) -> None:
    """Return to a snapshot, and lose what has happened since. Ports and passwords stay."""
    _change_snapshot(path, c.Restore(name))


@snapshot_app.command()
def delete(name: Snapshot, *, path: Directory = None) -> None:
    """Delete a snapshot."""
    _change_snapshot(path, c.Delete(name))


@snapshot_app.command("list")
@refusing()
def list_snapshots(*, path: Directory = None) -> None:
    """List the snapshots."""
    typer.echo("".join(f"{name}\n" for name in locate(path).snapshot_names()), nl=False)


@refusing()
def _change_snapshot(path: Path | None, command: c.Save | c.Restore | c.Delete) -> None:
    directory = locate(path)
    try:
        typer.echo(send(directory, command)["text"])
    except NotRunning:
        directory.lock()
        try:
            _change_stopped(directory, command)
        finally:
            directory.unlock()
        typer.echo(f"snapshot {command.name} is {type(command).__name__.lower()}d")


def _kill_leftovers(directory: NetworkDirectory) -> int:
    """Those of a run that was killed. A run that is starting has the lock."""
    try:
        last = directory.read_running() if directory.lock_shared() else None
        return kill_sessions(last.sessions, directory.path) if last else 0
    finally:
        directory.unlock()


def _change_stopped(directory: NetworkDirectory, command: c.Save | c.Restore | c.Delete) -> None:
    if last := directory.read_running():
        kill_sessions(last.sessions, directory.path)
    if isinstance(command, c.Restore):
        directory.restore(directory.snapshot(command.name))
    elif isinstance(command, c.Delete):
        directory.delete_snapshot(command.name)
    elif (plan := directory.read_plan()) is None or not plan.is_built:
        raise Refused(f"{directory.path}: its first start did not finish; start it again")
    else:
        directory.check_new_snapshot(command.name, replace=command.replace)
        directory.save_snapshot(command.name)


net_app.add_typer(snapshot_app, name="snapshot")
