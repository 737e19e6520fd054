"""`lnsim explore --opponent`: runs in which channel peers and a payee fight the node, on the wire and in the mempool."""

import json
import shlex
import time
import traceback
from collections import Counter
from collections.abc import Generator, Iterator
from contextlib import closing, nullcontext
from functools import partial
from itertools import chain, islice, takewhile
from pathlib import Path

import msgspec
import typer
import yaml
from msgspec import Struct
from msgspec.structs import replace

from lnsim.opponent.forecast import draw_forecast_plan
from lnsim.opponent.hostile_plan import draw_hostile_plan
from lnsim.opponent.plan import RunPlan
from lnsim.opponent.postgres import new_database, running_postgres
from lnsim.opponent.run import RunOutcome, run_plan
from lnsim.peers.foreign.driver import require
from lnsim.process.spawn import WorkerDied, in_pool
from lnsim.stages.cluster.postgres import open_store
from node.errors import Refused


class OpponentSearch(Struct, frozen=True, kw_only=True):
    jobs: int
    until_s: float | None
    wallet: str | None
    on_core: bool
    keep_going: bool
    as_json: bool
    checks_forecast: bool = False
    on_postgres: bool = False

    def plan(self, seed: int) -> RunPlan:
        plan = (draw_forecast_plan if self.checks_forecast else draw_hostile_plan)(seed, self.wallet)
        return replace(plan, has_standby=True) if self.on_postgres else plan


def explore_opponent(options: OpponentSearch, seeds: Iterator[int]) -> bool:
    """Returns whether every seed was clean. Raises Refused."""
    program = require("bitcoind", "--core") if options.on_core else None
    began_s, done, broken, commands = time.perf_counter(), 0, list[int](), list[str]()
    excused: Counter[str] = Counter()
    htlcs = Counter(forwarded=0, declined=0)
    with (
        running_postgres() if options.on_postgres else nullcontext("") as server_url,
        closing(_outcomes(options, seeds, program, server_url)) as outcomes,
    ):
        for outcome in outcomes:
            done += 1
            htlcs.update(forwarded=outcome.forwarded, declined=outcome.declined)
            excused.update(loss.excuse.value for loss in outcome.excused if loss.excuse)
            if outcome.violations:
                broken.append(outcome.seed)
                commands.append(_report(outcome, options))
                if not options.keep_going:
                    break
            elif not options.as_json:
                typer.echo(f"\r{done} seeds, {len(broken)} broken", nl=False)
    elapsed_s = time.perf_counter() - began_s
    if options.as_json:
        summary = {"seeds": done, "seconds": elapsed_s, "broken": broken, "reproduce": commands}
        typer.echo(json.dumps(summary | {"excused": excused, **htlcs}))
    else:
        typer.echo(f"\r{done} seeds, {len(broken)} broken, {elapsed_s:.0f} s")
        typer.echo(f"  HTLCs forwarded: {htlcs['forwarded']}, declined: {htlcs['declined']}")
        for name, count in excused.most_common():
            typer.echo(f"  outputs lost to {name.lower()}, which is excused: {count}")
    return not broken


def _outcomes(
    options: OpponentSearch, seeds: Iterator[int], program: str | None, server_url: str
) -> Generator[RunOutcome, None, None]:
    end_s = time.perf_counter() + (float("inf") if options.until_s is None else options.until_s)
    in_time = chain(islice(seeds, options.jobs), takewhile(lambda _: time.perf_counter() <= end_s, seeds))
    run = partial(_run_seed, options=options, program=program, server_url=server_url)
    if options.jobs == 1:
        yield from map(run, in_time)
        return
    with closing(in_pool(run, in_time, options.jobs)) as results:
        for seed, result in results:
            if isinstance(result, WorkerDied):
                yield RunOutcome(seed, (f"its process ended with status {result.status}",))
            else:
                yield result


def _run_seed(seed: int, options: OpponentSearch, program: str | None, server_url: str) -> RunOutcome:
    try:
        if not server_url:
            return run_plan(options.plan(seed), program)
        with new_database(server_url, seed) as url:
            return run_plan(options.plan(seed), program, open_store(url))
    except Refused as error:
        return RunOutcome(seed, (str(error),))
    except Exception as error:  # noqa: BLE001 - the other seeds go on
        return RunOutcome(seed, (repr(error),), trace=tuple(traceback.format_exc().splitlines()))


def _report(outcome: RunOutcome, options: OpponentSearch) -> str:
    """Write the plan and the trace into the current directory. Returns the command that repeats the run."""
    path = Path(f"opponent-{outcome.seed}.txt")
    plan = yaml.safe_dump(
        msgspec.json.decode(msgspec.json.encode(options.plan(outcome.seed))),
        sort_keys=False,
        default_flow_style=None,
        width=200,
    )
    path.write_text("\n".join((*outcome.violations, "", plan, *outcome.trace, "")))
    words = ["lnsim", "explore", "--opponent", "--first", str(outcome.seed), "--seeds", "1"]
    words += [
        *(["--forecast"] if options.checks_forecast else []),
        *(["--core"] if options.on_core else []),
        *(["--postgres"] if options.on_postgres else []),
        *(["--wallet", options.wallet] if options.wallet else []),
    ]
    typer.echo(f"\nseed {outcome.seed}: {'; '.join(outcome.violations)}", err=options.as_json)
    typer.echo(f"  its plan and trace: {path}\n  reproduce with: {shlex.join(words)}", err=options.as_json)
    return shlex.join(words)
