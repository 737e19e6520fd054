"""`lnsim bench`: runs benchmarks, and prints their results for people or for programs."""

import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Annotated, NoReturn

import msgspec
import typer
from msgspec.structs import replace
from rich.console import Console
from rich.table import Table
from rich.text import Text

from lnsim.commands.bench import plan as plans
from lnsim.commands.bench.hosts import eclair
from lnsim.commands.bench.plan import Figures
from lnsim.commands.bench.registry import BENCHMARKS, Benchmark, BenchmarkGoal
from lnsim.commands.bench.rivals import RIVALS, choose
from lnsim.report.time_left import TimeLeftEstimator
from lnsim.scenario.graph_generator import CHANNELS
from lnsim.stages.target.target import ChainEndpoint, TargetNode
from node.errors import Refused
from node.inputs.help_page import HelpCommand
from node.inputs.text import printable_lines

BAD_USAGE = 2

TargetOption = Annotated[
    list[str] | None,
    typer.Option(metavar="NODE_ID@HOST:PORT", help="For `relay`: another node to compare with. Repeatable."),
]
ChainOption = Annotated[
    str, typer.Option(metavar="URL", help="http://USER:PASSWORD@HOST:PORT, the targets' regtest RPC.")
]
ChainCookieOption = Annotated[
    Path | None, typer.Option(help="bitcoind's .cookie file, instead of a user and password.")
]
PidOption = Annotated[
    list[int] | None,
    typer.Option(help="A process of the target, if it cannot be found by its port. Repeatable."),
]
AgainstOption = Annotated[
    list[str] | None,
    typer.Option(
        metavar="NAME",
        help=f"For `relay`: start this node on a bitcoind, tuned, and compare ({', '.join(RIVALS)}). Repeatable. "
        f"For `hosts` and `failover`: {eclair.NAME}.",
    ),
]
TuneOption = Annotated[
    list[str] | None,
    typer.Option(metavar="NAME:SETTING=VALUE", help="A setting of a node of --against. Repeatable."),
]
LoadOption = Annotated[
    list[str] | None,
    typer.Option(
        metavar="PEERS:PAYMENTS", help="For `relay`: payers, and their payments in flight. Repeatable."
    ),
]
GraphOption = Annotated[
    Path | None,
    typer.Option(help="For `payments`: a graph as CSV, describegraph or listchannels. Default: generated."),
]
SeedOption = Annotated[int, typer.Option(min=0, help="For `payments`: the first seed.")]
SeedsOption = Annotated[int | None, typer.Option(min=1, help="For `payments`: how many seeds. Default: 10.")]
CountOption = Annotated[
    int | None, typer.Option(min=1, help="For `payments`: how many of each amount and seed. Default: 10.")
]
RememberOption = Annotated[
    bool, typer.Option("--remember", help="For `payments`: one payer makes them all, and learns.")
]
CoresOption = Annotated[
    float | None, typer.Option(min=0.01, max=64, help="For `hosts`: each process's CPU limit. Default: 0.1.")
]
RoundsOption = Annotated[
    int | None, typer.Option(min=1, max=200, help="For `failover`: kills of each kind. Default: 20.")
]
ChannelsOption = Annotated[
    int | None, typer.Option("--channels", min=2, help="Open channels, for `large`. Default: 10,000.")
]
LeaseOption = Annotated[
    float | None,
    typer.Option(min=0.5, max=600, help="For `failover`: the setting lease_s. Default: the node's."),
]

app = typer.Typer(add_completion=False, pretty_exceptions_enable=False)


def main(arguments: list[str]) -> None:
    """Run with the arguments of a command line; ends the process."""
    app(arguments, prog_name="lnsim bench")


@app.command(cls=HelpCommand)
def bench(
    names: Annotated[
        list[str] | None,
        typer.Argument(metavar="[NAME]...", help=f"Any of: {', '.join(BENCHMARKS)}. Default: all."),
    ] = None,
    *,
    json: Annotated[bool, typer.Option("--json", help="Print JSON instead of a table.")] = False,
    seconds: Annotated[
        float | None, typer.Option("--seconds", min=0.05, help="Duration of each measurement.")
    ] = None,
    quick: Annotated[
        bool, typer.Option("--quick", help="Use small sizes, for rough figures within a minute.")
    ] = False,
    database: Annotated[
        str, typer.Option("--database", help="URL of an empty PostgreSQL database, for `store`.")
    ] = "",
    target: TargetOption = None,
    chain: ChainOption = "",
    chain_cookie: ChainCookieOption = None,
    pid: PidOption = None,
    against: AgainstOption = None,
    tune: TuneOption = None,
    load: LoadOption = None,
    graph: GraphOption = None,
    seed: SeedOption = 1,
    seeds: SeedsOption = None,
    count: CountOption = None,
    remember: RememberOption = False,
    cores: CoresOption = None,
    rounds: RoundsOption = None,
    lease_s: LeaseOption = None,
    channels: ChannelsOption = None,
) -> None:
    """Benchmark the node, beside this machine's limits measured in the same run."""
    chosen = _chosen(names)
    if "payments" not in chosen and (graph or seed != 1 or seeds or count or remember):
        _refuse("--graph, --seed, --seeds, --count and --remember are for `payments`; name that benchmark")
    if cores and "hosts" not in chosen:
        _refuse("--cores is for `hosts`; name that benchmark")
    if (rounds or lease_s) and "failover" not in chosen:
        _refuse("--rounds and --lease-s are for `failover`; name that benchmark")
    if channels and not {"large", "large_postgres"} & set(chosen):
        _refuse("--channels is for `large` and `large_postgres`; name one of them")
    clustered = [name for name in chosen if name in ("hosts", "failover")]
    if clustered and "relay" not in chosen and set(against or ()) - {eclair.NAME}:
        _refuse(f"--against: `{clustered[0]}` compares only with {eclair.NAME}, since no other has frontends")
    # a short path: Unix sockets live in it
    with tempfile.TemporaryDirectory(prefix="lnsim-bench-") as directory:
        plan = plans.quick(Path(directory)) if quick else plans.BenchmarkPlan(directory=Path(directory))
        plan = replace(plan, seconds=seconds or plan.seconds, database=database)
        plan = replace(
            plan, host_cores=cores or plan.host_cores, open_channels=channels or plan.open_channels
        )
        plan = replace(plan, failover_rounds=rounds or plan.failover_rounds, lease_s=lease_s or plan.lease_s)
        plan = replace(plan, graph_file=graph, first_seed=seed, remembers=remember)
        plan = replace(plan, seeds=seeds or plan.seeds, payments=count or plan.payments)
        try:
            loads = tuple(dict.fromkeys(map(plans.RelayLoad.parse, load or ())))
            rivals = choose(against or (), tune or (), on_bitcoind="relay" in chosen)
            plan = replace(plan, rivals=rivals, loads=loads)
            if clustered and eclair.NAME in plan.rivals:
                eclair.front_program()  # now, and not after minutes of measuring
            figures = measure(chosen, _aimed(plan, target or (), chain, chain_cookie, pid or ()))
        except Refused as error:
            _refuse(str(error))
    if json:
        typer.echo(msgspec.json.encode(_rounded(figures)).decode())
    else:
        _show(figures, plan)


def _chosen(names: list[str] | None) -> list[str]:
    for name in names or ():
        if name not in BENCHMARKS:
            _refuse(f"no benchmark {name!r}; there are {', '.join(BENCHMARKS)}")
    return list(dict.fromkeys(names or _possible()))


def _possible() -> Iterator[str]:
    """The benchmarks that this machine can run. The others are reported on stderr."""
    for name, benchmark in BENCHMARKS.items():
        if lacks := benchmark.lacks():
            typer.echo(f"lnsim: `{name}` is left out: it needs {lacks}", err=True)
        else:
            yield name


def _aimed(
    plan: plans.BenchmarkPlan, targets: Sequence[str], chain: str, cookie: Path | None, pids: Sequence[int]
) -> plans.BenchmarkPlan:
    """The plan with its targets. Raises Refused for options that conflict."""
    if bool(targets) != bool(chain):
        raise Refused("--target and --chain go together: channels with another node need its regtest chain")
    if pids and len(targets) != 1:
        raise Refused("--pid needs exactly one --target; several targets are found by their ports")
    endpoint = ChainEndpoint.parse(chain, cookie) if chain else None
    return replace(plan, targets=tuple(map(TargetNode.parse, targets)), chain=endpoint, pids=tuple(pids))


def _refuse(text: str) -> NoReturn:
    typer.echo(f"lnsim: {printable_lines(text)}", err=True)
    raise typer.Exit(BAD_USAGE)


def measure(names: list[str], plan: plans.BenchmarkPlan) -> dict[str, Figures]:
    """Run the benchmarks in order, with progress on stderr."""
    console, time = Console(stderr=True), TimeLeftEstimator()
    figures: dict[str, Figures] = {}
    for done, name in enumerate(names):
        text = f"{name}: {BENCHMARKS[name].about} ({done + 1} of {len(names)}{time.told(done / len(names))})"
        if not console.is_terminal:
            console.print(text)
        with console.status(text):
            figures[name] = BENCHMARKS[name].run(plan)
    return figures


def _show(figures: dict[str, Figures], plan: plans.BenchmarkPlan) -> None:
    result = Table("benchmark", "figure", title="lnsim bench", title_justify="left", pad_edge=False)
    result.add_column("measured", justify="right")
    result.add_column("goal", justify="right")
    for name, found in figures.items():
        if BENCHMARKS[name].show is None:
            _add(result, BENCHMARKS[name], found)
    console = Console()
    if result.rows:
        console.print(result)
    for name, found in figures.items():
        if (show := BENCHMARKS[name].show) is not None:
            console.print(show(found))
    if plan.channels < CHANNELS and any(BENCHMARKS[name].graph for name in figures):
        console.print(
            f"A graph of {plan.channels:,} channels: goals are meant for {CHANNELS:,}.", style="dim"
        )


def _rounded(figures: Figures) -> Figures:
    """Round to five significant digits, which is more than the measurements' precision."""

    def rounded(value: Figures | str | float) -> Figures | str | float:
        if isinstance(value, dict):
            return _rounded(value)
        return value if isinstance(value, str) else float(f"{value:.5g}")

    return {name: rounded(value) for name, value in figures.items()}


# The figures as a table for people.


def _add(result: Table, benchmark: Benchmark, figures: Figures) -> None:
    """All figures of one benchmark, its name beside the first."""
    goals = {goal.path: goal for goal in benchmark.goals}
    title = Text.assemble((benchmark.name, "bold"), f"  {benchmark.about}")
    for path, value in _flat(figures, ()):
        goal = goals.get(path)
        style = "" if goal is None else "green" if goal.met(value) else "red"
        result.add_row(title, " ".join(path).replace("_", " "), Text(_number(value), style), _wanted(goal))
        title = Text("")
    result.add_section()


def _flat(figures: Figures, path: tuple[str, ...]) -> Iterator[tuple[tuple[str, ...], float]]:
    for name, value in figures.items():
        if isinstance(value, dict):
            yield from _flat(value, (*path, name))
        else:
            yield (*path, name), value


def _number(value: float) -> str:
    if abs(value) >= 1_000:
        return f"{value:,.0f}"
    return f"{value:.3g}" if abs(value) < 100 else f"{value:.1f}"


def _wanted(goal: BenchmarkGoal | None) -> str:
    if goal is None:
        return ""
    if goal.at_least is not None:
        return f">= {_number(goal.at_least)}"
    assert goal.at_most is not None
    return f"<= {_number(goal.at_most)}"
