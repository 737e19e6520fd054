"""`lnsim run FILE`: one scenario, in real processes or in one virtual world, and its verdict."""

import re
import shlex
import sys
from pathlib import Path
from typing import Annotated

import msgspec
import typer
from msgspec.structs import replace
from rich.console import Console

from lnsim.commands.options import (
    FALLS_SHORT,
    Bitcoind,
    ChainCookie,
    ChainUrl,
    Overrides,
    Seed,
    TargetNode,
    chosen_seed,
    refusing,
)
from lnsim.commands.run.execute import Where, execute
from lnsim.commands.run.show import Lines, Quiet, Screen
from lnsim.report import directory as reports
from lnsim.report import verdict
from lnsim.report.outputs import Output, writable
from lnsim.run.payment_log import payment_log
from lnsim.scenario.library import ScenarioFile, find
from lnsim.scenario.load import dump, load
from node.inputs.files import read_text

ON_BITCOIND = ("topology.chain.bitcoind=true", "modes=[cluster]")
PASSWORD = re.compile(r"(?<=://)([^:/@]*):[^@]*@")  # of an RPC, in a URL: reports are shown to others

Outputs = Annotated[
    list[str] | None,
    typer.Option(
        metavar="FILE",
        help="Write the result as .csv, .json, .xml (JUnit) or .prom. Repeatable.",
    ),
]
PaymentsFile = Annotated[
    Path | None, typer.Option(metavar="FILE", help="Write a line for each payment, as .csv or .jsonl.")
]
RayAddress = Annotated[
    str, typer.Option(metavar="ADDRESS", help="Run the peers on this Ray cluster: auto, or HOST:PORT.")
]
ListenHost = Annotated[
    str,
    typer.Option(metavar="HOST", help="With --ray: the address at which Ray's nodes reach this machine."),
]


@refusing()
def run(
    file: ScenarioFile,
    *,
    seed: Seed = None,
    world: Annotated[
        bool,
        typer.Option("--world", help="Run as a deterministic simulation, in one process on virtual time."),
    ] = False,
    json: Annotated[
        bool, typer.Option("--json", help="Print the result as JSON instead of the live view.")
    ] = False,
    report: Annotated[
        Path | None, typer.Option(help="Write report.html and result.json into this directory.")
    ] = None,
    out: Outputs = None,
    payments: PaymentsFile = None,
    fail_fast: Annotated[
        bool, typer.Option("--fail-fast", help="Stop as soon as an expectation can no longer be met.")
    ] = False,
    set_: Overrides = None,
    target: TargetNode = "",
    chain: ChainUrl = "",
    chain_cookie: ChainCookie = None,
    ray: RayAddress = "",
    web: Annotated[
        bool, typer.Option("--web", help="Serve the web dashboard on loopback during the run.")
    ] = False,
    listen: ListenHost = "",
    bitcoind: Bitcoind = False,
) -> None:
    """Run a scenario. Exits with 0 if it passes, 1 if it fails, 2 if the file is invalid."""
    overrides = [*(set_ or ()), *(["fail_fast=true"] if fail_fast else [])]
    overrides += ON_BITCOIND if bitcoind else ()
    file = find(file)
    scenario = load(file, overrides)
    outputs = [Output.parse(each) for each in out or ()]
    if report is not None:
        writable(report, "--report")
    where = Where.of(world, target, chain, chain_cookie, ray=ray, listen=listen, web=web)
    chosen = chosen_seed(seed, scenario.seed)
    show = Quiet() if json else Screen() if sys.stdout.isatty() else Lines()
    with payment_log(payments) as log:
        result = execute(scenario, chosen, where, _again(chosen), show, log)
    result = replace(result, scenario=dump(scenario) if overrides else read_text(file))
    if report is not None:
        reports.write(result, report)
    for output in outputs:
        output.write(result)
    if json:
        typer.echo(msgspec.json.encode(result).decode())
    else:
        Console().print(verdict.render(result))
    if report is not None and not json:
        typer.echo(f"report: {report / reports.PAGE}")
    if not result.holds:
        raise typer.Exit(FALLS_SHORT)


def _again(seed: int) -> str:
    """The line that does the same again."""
    arguments = [each for each in sys.argv[1:] if each != "--json"]
    kept, skip = [], False
    for each in arguments:
        if skip or each.startswith(("--seed=", "--report=", "--out=", "--payments=")):
            skip = False
        elif each in ("--seed", "--report", "--out", "--payments"):
            skip = True
        else:
            kept.append(each)
    kept = [PASSWORD.sub(r"\1:...@", each) for each in kept]
    return shlex.join(["lnsim", *kept, "--seed", str(seed)])
