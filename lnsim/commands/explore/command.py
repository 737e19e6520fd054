"""`lnsim explore`: deterministic simulations with random faults over many seeds. Failures are shrunk."""

import itertools
import json as json_format
import os
import shlex
from collections.abc import Iterator
from enum import Enum
from pathlib import Path
from typing import Annotated, Any, NoReturn

import typer

from lnsim.commands.explore.pairs import Pair, never_drawn
from lnsim.commands.explore.search import MAX_RUNS, Runs, SeedResult, ShrunkFailure, search, smallest
from lnsim.commands.options import refusing
from lnsim.commands.run.invocation import ScenarioSource
from lnsim.report.time_left import TimeLeftEstimator, format_duration
from lnsim.scenario.load import dump
from lnsim.scenario.model import Scenario
from lnsim.scenario.running import check_simulated
from node.errors import Refused
from node.inputs.durations import seconds

BROKEN = 1
SHRINK_RUNS = 30
NO_FILE_WITH_STORIES = "--against: takes no file and no --wallet; replay a story with `lnsim run FILE`"


Against = Annotated[
    str,
    typer.Option(
        metavar="NAME[,NAME]",
        help="Play stories between this node and lnd, cln, eclair, ldk-node or lnnode, or between two of those.",
    ),
]
EmbeddedChain = Annotated[
    bool, typer.Option("--embedded-chain", help="With --against: use `lnsim chain` instead of Bitcoin Core.")
]
SpecPeer = Annotated[
    bool, typer.Option("--spec-peer", help="Run only seeds with a peer that does whatever the BOLTs allow.")
]
Unreached = Annotated[
    bool,
    typer.Option(
        "--unreached", help="List the transitions that no seed made, and the faults that never met."
    ),
]
ShrinkRuns = Annotated[
    int | None,
    typer.Option(min=0, help=f"With --against: the most replays for shrinking. Default: {SHRINK_RUNS}."),
]
ShrinkTime = Annotated[str, typer.Option(help="Start no run for shrinking after this time.")]


class WalletKind(Enum):
    BUILTIN = "builtin"
    BITCOIND = "bitcoind"


ScenarioFile = Annotated[
    Path | None, typer.Argument(help="Scenario to add faults to. Default: small random ones.")
]
Wallet = Annotated[
    WalletKind | None, typer.Option(help="The node's wallet in every seed. Default: each seed draws one.")
]
SeedCount = Annotated[
    int | None, typer.Option(min=1, help="Number of seeds. Default: 100, or until --time is up.")
]
Opponent = Annotated[
    bool, typer.Option("--opponent", help="Run only seeds in which peers try to take the node's money.")
]
Forecast = Annotated[
    bool,
    typer.Option(
        "--forecast", help="With --opponent: deposit what `lnnode stress` advises, and check its forecast."
    ),
]
OnPostgres = Annotated[
    bool,
    typer.Option("--postgres", help="With --opponent: keep the node's tables in a temporary PostgreSQL."),
]
OnCore = Annotated[
    bool,
    typer.Option("--core", help="With --opponent: use the Bitcoin Core in PATH, not the embedded chain."),
]


def explore(
    file: ScenarioFile = None,
    *,
    seeds: SeedCount = None,
    first: Annotated[int, typer.Option(min=0, help="The first seed; the others follow.")] = 0,
    time_: Annotated[str, typer.Option("--time", help="Start no new seed after this time: 60s, 10m.")] = "",
    jobs: Annotated[int, typer.Option(min=1, help="Number of processes.")] = os.cpu_count() or 1,
    wallet: Wallet = None,
    keep_going: Annotated[bool, typer.Option(help="Continue after a failure, without shrinking it.")] = False,
    json: Annotated[bool, typer.Option("--json", help="Print only a JSON summary.")] = False,
    opponent: Opponent = False,
    forecast: Forecast = False,
    core: OnCore = False,
    against: Against = "",
    embedded_chain: EmbeddedChain = False,
    shrink_runs: ShrinkRuns = None,
    spec_peer: SpecPeer = False,
    unreached: Unreached = False,
    shrink_time: ShrinkTime = "10min",
    postgres: OnPostgres = False,
) -> None:
    """Run deterministic simulations with random faults over many seeds, and shrink the first failure.

    With --against, play random stories between real nodes instead.
    """
    with refusing():
        until_s = seconds(time_, "--time") if time_ else None
        shrink_s = seconds(shrink_time, "--shrink-time")
        seeds = 100 if seeds is None and until_s is None else seeds
        numbers = itertools.count(first) if seeds is None else iter(range(first, first + seeds))
        fights = core or forecast or postgres
        _check_modes(
            file, against, opponent=opponent, spec_peer=spec_peer, fights=fights, unreached=unreached
        )
        if not against and (embedded_chain or shrink_runs is not None):
            raise Refused("--embedded-chain, --shrink-runs: apply only to stories; add --against")
        shared: dict[str, Any] = {"jobs": jobs, "until_s": until_s, "keep_going": keep_going, "as_json": json}
        if against:
            if file is not None or wallet is not None:
                raise Refused(NO_FILE_WITH_STORIES)
            from lnsim.commands.explore import against as stories  # noqa: PLC0415 - all drivers

            runs = SHRINK_RUNS if shrink_runs is None else shrink_runs
            shared |= {"embedded_chain": embedded_chain, "shrink_runs": runs, "shrink_s": shrink_s}
            stories.explore_stories(stories.StorySearch(against=against, **shared), numbers)
            return
        kind = wallet.value if wallet else None
        if opponent:
            _fight(
                numbers, wallet=kind, on_core=core, on_postgres=postgres, checks_forecast=forecast, **shared
            )
        if spec_peer:
            _face_spec_peer(numbers, wallet=kind, **shared)
        _explore_worlds(
            file,
            numbers,
            seeds,
            until_s,
            jobs,
            wallet,
            shrink_s=None if keep_going else shrink_s,
            json=json,
            unreached=unreached,
        )


def _check_modes(
    file: Path | None, against: str, *, opponent: bool, spec_peer: bool, fights: bool, unreached: bool
) -> None:
    """Raises Refused."""
    if unreached and (against or opponent or spec_peer):
        raise Refused(
            "--unreached: applies only to plain seeds; leave out --against, --opponent and --spec-peer"
        )
    if spec_peer and (file is not None or against or opponent):
        raise Refused("--spec-peer: draws its own channel; leave out the file, --against and --opponent")
    if (opponent and (file is not None or against)) or (fights and not opponent):
        raise Refused(
            "--opponent draws its own networks and takes no file or --against; "
            "--core, --forecast and --postgres need --opponent"
        )


def _explore_worlds(
    file: Path | None,
    numbers: Iterator[int],
    seeds: int | None,
    until_s: float | None,
    jobs: int,
    wallet: WalletKind | None,
    *,
    shrink_s: float | None,
    json: bool,
    unreached: bool,
) -> None:
    """Without `shrink_s` it goes on after a failure. Raises Refused."""
    from lnsim.commands.explore.transitions import Transition, missing_from  # noqa: PLC0415 - as the next
    from lnsim.commands.explore.world import first_violations  # noqa: PLC0415 - a whole node, which no other command waits for

    scenario = None if file is None else ScenarioSource.read(file, tell=True).load()
    if scenario is not None:
        check_simulated(scenario, "explore")
    time, done, broken = TimeLeftEstimator(), 0, list[SeedResult]()
    if not json:
        typer.echo("the first seeds run", nl=False)
    kind, reached, pairs = wallet.value if wallet else None, set[Transition](), set[Pair]()
    searching = search(
        scenario, numbers, jobs, until_s, first_violations, kind, reached if unreached else None, pairs
    )
    for tried in searching:
        done += 1
        if tried.complaints:
            broken.append(tried)
            typer.echo(f"\nseed {tried.seed}: {'; '.join(tried.complaints)}", err=json)
            typer.echo(f"  as it is: {_write(tried.scenario, tried.seed)}", err=json)
            if shrink_s is not None:
                break
        elif not json:
            share = max(done / seeds if seeds else 0.0, time.passed_s / until_s if until_s else 0.0)
            told = f"{done} seeds in {format_duration(time.passed_s)}, {len(broken)} broken{time.told(share)}"
            typer.echo(f"\r{told:60}", nl=False)
    searching.close()
    if not json:
        typer.echo()
    elapsed_s = time.passed_s
    runs = first_violations if json else _told(first_violations)
    lines = (
        [] if shrink_s is None else [_tell(smallest(tried, runs, shrink_s), quiet=json) for tried in broken]
    )
    missing, apart = list(map(str, missing_from(reached))), never_drawn(pairs)
    if json:
        summary = {
            "seeds": done,
            "seconds": elapsed_s,
            "broken": [t.seed for t in broken],
            "reproduce": lines,
        }
        if unreached:
            summary |= {"reached": sorted(map(str, reached)), "unreached": missing, "never_together": apart}
        typer.echo(json_format.dumps(summary))
    else:
        if unreached:
            typer.echo(
                "\n  ".join((f"{len(reached)} transitions reached, and {len(missing)} not:", *missing))
            )
            typer.echo("\n  ".join((f"{len(apart)} pairs never drawn together:", *apart)))
        typer.echo(f"{done} seeds, {len(broken)} broken, {elapsed_s:.0f} s")
    if broken:
        raise typer.Exit(BROKEN)


def _fight(seeds: Iterator[int], **options: Any) -> NoReturn:
    from lnsim.commands.explore.opponent import OpponentSearch, explore_opponent  # noqa: PLC0415 - a whole node

    raise typer.Exit(0 if explore_opponent(OpponentSearch(**options), seeds) else BROKEN)


def _face_spec_peer(seeds: Iterator[int], **options: Any) -> NoReturn:
    from lnsim.commands.explore.spec_peer import explore_spec_peer  # noqa: PLC0415 - a whole node

    raise typer.Exit(0 if explore_spec_peer(seeds, **options) else BROKEN)


def _told(run: Runs) -> Runs:
    """Making a failure small takes minutes: each run of it is told."""
    turns = itertools.count(1)

    def telling(scenario: Scenario, seed: int) -> tuple[str, ...]:
        typer.echo(f"\rshrinking: run {next(turns)} of at most {MAX_RUNS} ", nl=False)
        return run(scenario, seed)

    return telling


def _tell(found: ShrunkFailure, *, quiet: bool) -> str:
    """Write the small scenario where we are, and say how to run it."""
    line = _write(found.scenario, found.seed)
    if not quiet:
        typer.echo(f"\nshrunk in {found.runs} runs: {_size(found.scenario)}")
        for violation in found.complaints:
            typer.echo(f"  {violation}")
        typer.echo(f"reproduce with: {line}")
    return line


def _write(scenario: Scenario, seed: int) -> str:
    """Into the directory where we are; the command that runs it."""
    path = Path(f"explore-{seed}.yaml")
    path.write_text(dump(scenario))
    return shlex.join(["lnsim", "run", str(path), "--world", "--seed", str(seed)])


def _size(scenario: Scenario) -> str:
    peers = sum(spec.count for spec in scenario.topology.peers.values())
    frontends = scenario.topology.cluster.frontends
    return f"{len(scenario.workloads)} workloads, {peers} peers, {frontends} frontends, {scenario.duration_s:g} s"
