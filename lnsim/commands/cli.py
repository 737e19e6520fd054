"""`lnsim`: the simulator's command line."""

import asyncio
import secrets
from importlib.metadata import version
from pathlib import Path
from typing import Annotated, Any, NoReturn

import msgspec
import typer

from lnsim.chain.command import chain
from lnsim.commands.capacity.command import capacity
from lnsim.commands.demo.demo import Stopped, holds, run
from lnsim.commands.demo.options import (
    MAX_FRONTENDS,
    NAMES,
    BadArgument,
    Options,
    check_faults,
    duration,
    fault,
    implementations,
)
from lnsim.commands.explore.command import explore
from lnsim.commands.importer.command import import_network
from lnsim.commands.record.command import record
from lnsim.commands.report import compare
from lnsim.commands.run.command import run as run_scenario
from lnsim.commands.sweep.command import sweep
from lnsim.commands.view.live import choose_show
from lnsim.process.api_client import CallFailed
from lnsim.process.place import NoDemo, tell
from lnsim.process.process import ProcessFailed
from lnsim.scenario.library import new, scenarios, schema
from node.errors import Refused
from node.inputs.amounts import parse_sat
from node.inputs.console import reporting
from node.payment.request import onchain_address

BAD_USAGE = 2  # exit status for what the user can put right
BROKEN = 1
INTERRUPTED = 130
MAX_SEED = 1_000_000
MIN_GIFT_SAT = 1_000
MAX_GIFT_SAT = 1_000_000_000  # so that there is something left for the next

app = typer.Typer(
    help="Load-test a Lightning node, inject faults, and check that no funds were lost.",
    no_args_is_help=True,
    add_completion=False,
    pretty_exceptions_enable=False,
)
demo_app = typer.Typer(
    help="Run a cluster, peers and payments on this machine, with a live view.", invoke_without_command=True
)
app.add_typer(demo_app, name="demo")
app.command()(chain)
app.command("run")(run_scenario)
app.command()(capacity)
app.command()(explore)
app.command()(sweep)
app.command()(compare)
app.command()(scenarios)
app.command()(new)
app.command()(schema)
app.command()(record)
app.command("import")(import_network)


def _show_version(wanted: bool) -> None:
    if wanted:
        typer.echo(f"lnsim {version('lnsim')}")
        raise typer.Exit


@app.callback()
def _root(
    *,
    _version: Annotated[
        bool, typer.Option("--version", callback=_show_version, is_eager=True, help="Print the version.")
    ] = False,
) -> None:
    pass


@demo_app.callback()
def demo(
    context: typer.Context,
    *,
    for_: Annotated[str, typer.Option("--for", help="Stop after this time: 20s, 5m.")] = "",
    json: Annotated[
        bool, typer.Option("--json", help="Print a JSON summary instead of the live view.")
    ] = False,
    seed: Annotated[int | None, typer.Option(help="RNG seed for payers, payees and amounts.")] = None,
    peers: Annotated[int, typer.Option(min=2, max=len(NAMES), help="Number of simulated peers.")] = 5,
    frontends: Annotated[int, typer.Option(min=1, max=MAX_FRONTENDS, help="Number of frontends.")] = 2,
    kill: Annotated[
        list[str] | None,
        typer.Option(help="Kill a process at a time: frontend@8s, f1@3s, backend@5s, tor@6s. Repeatable."),
    ] = None,
    tor: Annotated[
        bool,
        typer.Option("--tor", help="Connect the peers through an onion service on a private Tor network."),
    ] = False,
    with_: Annotated[
        str,
        typer.Option(
            "--with",
            metavar="lnd,cln",
            help="Add real peers: lnd, cln, eclair, ldk, electrum.",
        ),
    ] = "",
    web: Annotated[bool, typer.Option("--web", help="Also serve the web dashboard on loopback.")] = False,
    bitcoind: Annotated[
        bool, typer.Option("--bitcoind", help="Start Bitcoin Core on regtest in place of the embedded chain.")
    ] = False,
    picture: Annotated[
        Path | None, typer.Option(hidden=True, help="An SVG of the view's last moment.")
    ] = None,
    rate: Annotated[float, typer.Option(min=0.1, max=1_000, help="Payments started per second.")] = 30.0,
) -> None:
    """Start chain, backend, frontends and peers, and pay through them until told to stop."""
    if context.invoked_subcommand:
        return
    try:
        options = Options(
            for_s=duration(for_) if for_ else None,
            seed=secrets.randbelow(MAX_SEED) if seed is None else seed,
            peers=peers,
            frontends=frontends,
            rate_per_s=rate,
            faults=tuple(fault(text) for text in kill or ()),
            tor=tor,
            web=web,
            neighbours=implementations(with_),
            bitcoind=bitcoind,
        )
        check_faults(options)
    except BadArgument as error:
        _fail(str(error), BAD_USAGE)
    try:
        summary = asyncio.run(run(options, choose_show(quiet=json, picture=picture)))
    except Stopped:
        _fail("stopped before the first payment", INTERRUPTED)
    except Refused as error:
        _fail(str(error), BAD_USAGE)
    except (ProcessFailed, CallFailed) as error:
        _fail(str(error), BROKEN)
    if json:
        typer.echo(msgspec.json.encode(summary).decode())
    else:
        _tell(summary)
    if not holds(summary):
        typer.echo(f"reproduce with: lnsim demo --seed {options.seed} {_again(options)}", err=True)
        raise typer.Exit(BROKEN)


@demo_app.command("kill")
def kill_command(
    what: Annotated[
        str, typer.Argument(help="frontend (the busiest), f1, f2 ..., backend or tor.")
    ] = "frontend",
) -> None:
    """Kill a process of the running demo."""
    answer = _command({"kill": what})
    typer.echo(f"killed {answer['killed']}")


@demo_app.command("cheat")
def cheat_command() -> None:
    """Make a peer of the running demo broadcast a revoked commitment (a breach)."""
    theft = _command({"cheat": True})
    typer.echo(
        f"{theft['thief']} claims {theft['claimed_sat']:,} sat with a revoked commitment; "
        f"{theft['stake_sat']:,} sat was its real balance"
    )


@demo_app.command("address")
def address_command() -> None:
    """Print the addresses that your own node needs to join the running demo."""
    for name, value in _command({"address": True}).items():
        typer.echo(f"{name:9} {value}")


def _gift_sat(text: object) -> int:
    sat = parse_sat(str(text), "amount")
    if not MIN_GIFT_SAT <= sat <= MAX_GIFT_SAT:
        raise typer.BadParameter(f"{sat:,} sat is out of range; use {MIN_GIFT_SAT:,} to {MAX_GIFT_SAT:,}")
    return sat


@demo_app.command("fund")
def fund_command(
    address: Annotated[str, typer.Argument(help="An address of your node's wallet.")],
    amount_sat: Annotated[
        int,
        typer.Argument(
            parser=_gift_sat, metavar="[AMOUNT]", help="In satoshis, or with a unit: 1.5M, 0.1btc."
        ),
    ] = 10_000_000,
) -> None:
    """Send regtest funds to an address, and mine a block."""
    answer = _command({"fund": onchain_address(address, amount_sat), "amount_sat": amount_sat})
    typer.echo(f"{amount_sat:,} sat in transaction {answer['txid']}, block {answer['height']}")


@app.command(
    context_settings={"allow_extra_args": True, "ignore_unknown_options": True, "help_option_names": []}
)
def bench(context: typer.Context) -> None:
    """Run benchmarks."""
    from lnsim.commands.bench.command import main as bench_main  # noqa: PLC0415 - numpy and the graph only where wanted

    bench_main(context.args)


def _command(command: dict[str, Any]) -> dict[str, Any]:
    try:
        answer = asyncio.run(tell(command))
    except NoDemo as error:
        _fail(str(error), BAD_USAGE)
    if "error" in answer:
        _fail(answer["error"], BAD_USAGE)
    return answer


def _tell(summary: dict[str, Any]) -> None:
    payments, invariants = summary["payments"], summary["invariants"]
    typer.echo(
        f"{payments['settled']} of {payments['attempted']} payments settled in {summary['duration_s']:.0f} s, "
        f"p50 {payments['p50_ms']:.0f} ms, p99 {payments['p99_ms']:.0f} ms (seed {summary['seed']})"
    )
    for complaint in summary["complaints"]:
        typer.echo(f"  {complaint}", err=True)
    words = "every msat accounted for" if invariants["msat_conserved"] else "MSAT NOT CONSERVED"
    typer.echo(
        f"{words}, HTLCs lost {invariants['htlcs_lost']}, channels lost {invariants['channels_closed']}, "
        f"processes left {invariants['processes_left']}"
    )


def _again(options: Options) -> str:
    beside = [f"--with {','.join(options.neighbours)}"] if options.neighbours else []
    flags = [flag for flag, given in (("--tor", options.tor), ("--bitcoind", options.bitcoind)) if given]
    more = " ".join([*flags, *beside, *map(str, options.faults)])
    return f"--peers {options.peers} --frontends {options.frontends} --rate {options.rate_per_s:g} {more}".strip()


def _fail(text: str, status: int) -> NoReturn:
    typer.echo(f"lnsim: {text}", err=True)
    raise typer.Exit(status)


def main() -> None:
    with reporting("lnsim"):
        app()


if __name__ == "__main__":
    main()
