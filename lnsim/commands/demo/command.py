"""`lnsim demo`, and the commands that reach a running one from another terminal."""

import asyncio
import sys
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import msgspec
import typer

from lnsim.commands.demo.options import (
    MAX_FRONTENDS,
    NAMES,
    DemoOptions,
    check_faults,
    duration,
    fault,
    implementations,
)
from lnsim.commands.options import FALLS_SHORT, INTERRUPTED, Bitcoind, chosen_seed, fail, refusing
from lnsim.commands.view import live
from lnsim.commands.view.panels import clock
from lnsim.commands.view.scene import ProcessHealth
from lnsim.process.api_client import CallFailed
from lnsim.process.run_directory import NoDemoRunning, send_command
from lnsim.report.result import CONSERVED
from node.inputs.amounts import parse_sat
from node.payment.request import onchain_address

MIN_GIFT_SAT = 1_000
MAX_GIFT_SAT = 1_000_000_000  # so that there is something left for the next
LINE_S = 1.0

demo_app = typer.Typer(
    help="Run a cluster, peers and payments on this machine, with a live view.", invoke_without_command=True
)


@demo_app.callback()
@refusing()
def demo(
    context: typer.Context,
    *,
    for_: Annotated[str, typer.Option("--for", metavar="TIME", help="Stop after this time: 20s, 5m.")] = "",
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
    bitcoind: Bitcoind = False,
    picture: Annotated[
        Path | None, typer.Option(hidden=True, help="An SVG of the view's last moment.")
    ] = None,
    rate: Annotated[float, typer.Option(min=0.1, max=1_000, help="Payments started per second.")] = 30.0,
) -> None:
    """Start chain, backend, frontends and peers, and pay through them until told to stop."""
    if context.invoked_subcommand:
        return
    from lnsim.commands.demo.demo import DemoStopped, perform  # noqa: PLC0415 - the other commands start no node

    options = DemoOptions(
        for_s=duration(for_) if for_ else None,
        seed=chosen_seed(seed),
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
    has_terminal = sys.stdout.isatty() and sys.stdin.isatty()
    show = _silence if json else live.live if has_terminal else _lines
    try:
        summary = asyncio.run(perform(options, partial(live.picture, picture) if picture else show))
    except DemoStopped:
        fail("stopped before the first payment", INTERRUPTED)
    except CallFailed as error:
        fail(str(error), FALLS_SHORT)
    if json:
        typer.echo(msgspec.json.encode(summary).decode())
    else:
        _tell(summary)
    if summary["complaints"]:  # each broken invariant has one
        typer.echo(f"reproduce with: lnsim demo --seed {options.seed} {_again(options)}", err=True)
        raise typer.Exit(FALLS_SHORT)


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
    breach = _command({"cheat": True})
    typer.echo(
        f"{breach['thief']} claims {breach['claimed_sat']:,} sat with a revoked commitment; "
        f"{breach['stake_sat']:,} sat was its real balance"
    )


@demo_app.command("splice")
def splice_command() -> None:
    """Splice funds into a channel of the running demo, and the next time out of it."""
    splice = _command({"splice": True})
    typer.echo(
        f"{splice['amount_sat']:+,} sat in the channel with {splice['with']}, by transaction {splice['txid']}"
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


def _command(command: dict[str, Any]) -> dict[str, Any]:
    try:
        answer = asyncio.run(send_command(command))
    except NoDemoRunning as error:
        fail(str(error))
    if "error" in answer:
        fail(answer["error"])
    return answer


def _tell(summary: dict[str, Any]) -> None:
    payments, invariants = summary["payments"], summary["invariants"]
    typer.echo(
        f"{payments['settled']} of {payments['attempted']} payments settled in {summary['duration_s']:.0f} s, "
        f"p50 {payments['p50_ms']:.0f} ms, p99 {payments['p99_ms']:.0f} ms (seed {summary['seed']})"
    )
    if payments["dropped"]:
        typer.echo(f"{payments['dropped']} more were dropped, since too many were in flight; lower --rate")
    for violation in summary["complaints"]:
        typer.echo(f"  {violation}", err=True)
    words = "every msat accounted for" if invariants["msat_conserved"] else "MSAT NOT CONSERVED"
    if invariants["msat_conserved"] and (reason := summary.get("not_checked", {}).get(CONSERVED)):
        words = f"balances not checked ({reason})"
    typer.echo(
        f"{words}, HTLCs lost {invariants['htlcs_lost']}, channels lost {invariants['channels_closed']}, "
        f"processes left {invariants['processes_left']}"
    )


def _again(options: DemoOptions) -> str:
    beside = [f"--with {','.join(options.neighbours)}"] if options.neighbours else []
    flags = [flag for flag, given in (("--tor", options.tor), ("--bitcoind", options.bitcoind)) if given]
    more = " ".join([*flags, *beside, *map(str, options.faults)])
    return f"--peers {options.peers} --frontends {options.frontends} --rate {options.rate_per_s:g} {more}".strip()


async def _lines(scene: live.GetScene, press: live.Press) -> None:
    """One line a second and one for each event: for logs and pipes."""
    told_s = 0.0
    while True:
        now = scene()
        for note in now.notes:
            if note.at_s is not None and note.at_s > told_s:
                typer.echo(f"{clock(note.at_s)}  {note.words()}")
                told_s = note.at_s
        if (state := now.payments).attempted:
            sessions = (
                f"{f.name} {f.sessions if f.health is ProcessHealth.UP else f.health.value}"
                for f in now.frontends
            )
            typer.echo(
                f"{clock(now.now_s)}  {now.phase}: {state.latest_per_s:.0f}/s, {state.settled} settled, "
                f"{state.failed} failed, {state.pending} pending, p50 {state.p50_ms:.0f} ms, "
                f"p99 {state.p99_ms:.0f} ms; sessions: {', '.join(sessions)}"
            )
        await asyncio.sleep(LINE_S)


async def _silence(scene: live.GetScene, press: live.Press) -> None:
    await asyncio.Event().wait()
