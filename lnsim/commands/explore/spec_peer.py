"""`lnsim explore --spec-peer`: runs against a peer that does whatever the BOLTs allow."""

import json
import shlex
import time
import traceback
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

import msgspec
import typer

from lnsim.commands.explore.seed_runs import run_seeds
from lnsim.spec_peer.choices import Choice
from lnsim.spec_peer.plan import draw_plan
from lnsim.spec_peer.run import PeerOutcome, run_plan


def explore_spec_peer(
    seeds: Iterator[int],
    jobs: int,
    until_s: float | None,
    wallet: str | None,
    *,
    keep_going: bool,
    as_json: bool,
) -> bool:
    """Returns whether every seed was clean."""
    began_s, done, broken, commands = time.perf_counter(), 0, list[int](), list[str]()
    totals, permitted, choices = Counter[str](), Counter[str](), Counter[str]()
    with closing(run_seeds(partial(_run_seed, wallet=wallet), PeerOutcome, seeds, jobs, until_s)) as outcomes:
        for outcome in outcomes:
            done += 1
            totals.update(outcome.totals)
            permitted.update(outcome.permitted)
            choices.update(outcome.choices)
            if outcome.violations:
                broken.append(outcome.seed)
                commands.append(_report(outcome, wallet, as_json=as_json))
                if not keep_going:
                    break
            elif not as_json:
                typer.echo(f"\r{done} seeds, {len(broken)} broken", nl=False)
    elapsed_s = time.perf_counter() - began_s
    if as_json:
        summary = {"seeds": done, "seconds": elapsed_s, "broken": broken, "reproduce": commands}
        typer.echo(json.dumps(summary | {"totals": totals, "permitted": permitted, "choices": choices}))
        return not broken
    typer.echo(f"\r{done} seeds, {len(broken)} broken, {elapsed_s:.0f} s")
    typer.echo(
        f"  commitments: {totals['commitments']:,}; locked splices: {totals['splices']:,}; "
        f"cooperative closes: {totals['closes']:,}; the peer's choices: {len(choices)} of {len(Choice)}"
    )
    for reaction, count in permitted.most_common():
        typer.echo(f"  permitted {reaction}: {count}")
    return not broken


def _run_seed(seed: int, wallet: str | None) -> PeerOutcome:
    try:
        return run_plan(draw_plan(seed, wallet))
    except Exception as error:  # noqa: BLE001 - the other seeds go on
        return PeerOutcome(seed, (repr(error),), trace=tuple(traceback.format_exc().splitlines()))


def _report(outcome: PeerOutcome, wallet: str | None, *, as_json: bool) -> str:
    """Write the plan and the trace into the current directory. Returns the command that repeats the run."""
    path = Path(f"spec-peer-{outcome.seed}.txt")
    plan = msgspec.yaml.encode(draw_plan(outcome.seed, wallet)).decode()
    path.write_text("\n".join((*outcome.violations, "", plan, *outcome.trace, "")))
    words = ["lnsim", "explore", "--spec-peer", "--first", str(outcome.seed), "--seeds", "1"]
    command = shlex.join(words + (["--wallet", wallet] if wallet else []))
    typer.echo(f"\nseed {outcome.seed}: {'; '.join(outcome.violations)}", err=as_json)
    typer.echo(f"  its plan and trace: {path}\n  reproduce with: {command}", err=as_json)
    return command
