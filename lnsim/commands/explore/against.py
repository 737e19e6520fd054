"""`lnsim explore --against` and `lnsim run STORY`: plays stories, and shrinks and saves those that fail."""

import asyncio
import json
import shlex
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import count
from pathlib import Path

import typer
from msgspec import Struct

from lnsim.commands.options import FALLS_SHORT
from lnsim.process.loop import run
from lnsim.process.waiting import all_of
from lnsim.scenario.shrinker import MAX_SHRINK_S
from lnsim.stories.draw import draw_story
from lnsim.stories.implementations import OURS
from lnsim.stories.model import Story, check_implementation, describe, dump, load
from lnsim.stories.player import PlayedStep, StoryResult, play
from lnsim.stories.shrink import shrink
from node.errors import Invalid

MAX_DETAILS = 5  # of one failure


class StorySearch(Struct, frozen=True, kw_only=True):
    """The options of `explore --against`."""

    against: str
    jobs: int
    until_s: float | None
    embedded_chain: bool
    keep_going: bool
    shrink_runs: int
    as_json: bool
    shrink_s: float = MAX_SHRINK_S


def explore_stories(search: StorySearch, seeds: Iterator[int]) -> None:
    """Exits with 1 if a story fails. Raises Refused."""
    names = [name.strip() for name in search.against.split(",")]
    if len(names) > 2:
        raise Invalid(
            f"--against: {len(names)} implementations are too many; name one, or two such as lnd,cln"
        )
    for name in names:
        check_implementation(name, "--against")
    first, second = [OURS, *names][-2:]
    if not run(StoryExplorer(search, first, second).explore(seeds)):
        raise typer.Exit(FALLS_SHORT)


class StoryExplorer:
    """Plays the stories of one pair of implementations."""

    def __init__(self, search: StorySearch, first: str, second: str) -> None:
        self._search = search
        self._pair = first, second
        self._results: dict[int, StoryResult] = {}

    @property
    def _broken(self) -> dict[int, StoryResult]:
        results = sorted(self._results.items())
        return {seed: result for seed, result in results if result.failed_check and not result.known_fault}

    def _say(self, text: str) -> None:
        typer.echo(text, err=self._search.as_json)

    def _name(self, seed: int) -> str:
        return f"story-{'-'.join(self._pair)}-{seed}"

    async def explore(self, seeds: Iterator[int]) -> bool:
        """Returns whether all stories are clean or end at a known fault."""
        search, loop = self._search, asyncio.get_running_loop()
        began_s = loop.time()
        await all_of(*(self._play_seeds(seeds, began_s) for _ in range(search.jobs)))
        elapsed_s = loop.time() - began_s
        commands = {seed: _replay_command(Path(f"{self._name(seed)}.yaml")) for seed in self._broken}
        if not search.keep_going and search.shrink_runs:
            for seed, result in list(self._broken.items())[:1]:
                commands[seed] = await self._shrink(seed, result)
        results = list(self._results.values())
        outcomes = Counter(step.outcome for result in results for step in result.played)
        channels = sum(result.checked_channels for result in results)
        known = [seed for seed, result in sorted(self._results.items()) if result.known_fault]
        if search.as_json:
            summary = {"seeds": len(results), "seconds": elapsed_s, "broken": list(commands), "known": known}
            more = {"reproduce": list(commands.values()), "steps": outcomes, "checked_channels": channels}
            typer.echo(json.dumps(summary | more | {"versions": results[0].versions}))
        else:
            counts = f"{len(results)} stories, {len(commands)} broken, {len(known)} ended by a known fault"
            self._say(f"{counts}, {elapsed_s:.0f} s; {_totals(results)}")
        return not commands

    async def _play_seeds(self, seeds: Iterator[int], began_s: float) -> None:
        search, loop = self._search, asyncio.get_running_loop()
        for seed in seeds:
            story = draw_story(*self._pair, seed, embedded_chain=search.embedded_chain)
            result = await play(story, Path(self._name(seed)))
            if not self._results:
                self._say(_cast(result))
            self._results[seed] = result
            self._say(f"seed {seed}: {_verdict(result)}")
            if result.failed_check:
                self._say(f"  logs: {self._name(seed)}/\n  as it is: {_save(result, self._name(seed))}")
            is_late = search.until_s is not None and loop.time() - began_s > search.until_s
            if is_late or (self._broken and not search.keep_going):
                return

    async def _shrink(self, seed: int, failure: StoryResult) -> str:
        """Returns the command that replays the smallest story."""
        name, runs, smallest = f"{self._name(seed)}-shrunk", count(1), failure

        async def failing_part(story: Story) -> Story | None:
            nonlocal smallest
            result = await play(story)
            is_alike = result.failed_check == failure.failed_check and not result.known_fault
            told = f"run {next(runs)} of at most {self._search.shrink_runs}, {len(story.steps)} steps"
            self._say(f"shrinking: {told}: {'fails alike' if is_alike else 'does not fail alike'}")
            if not is_alike:
                return None
            smallest = result
            _save(smallest, name)  # in case of Ctrl-C
            return result.played_part

        await shrink(failure.played_part, failing_part, self._search.shrink_runs, self._search.shrink_s)
        command = _save(smallest, name)
        self._say(f"{dump(smallest.played_part)}reproduce with: {command}")
        return command


def replay(text: str, path: Path, *, as_json: bool) -> None:
    """Play a story file. Exits with 1 if it fails. Raises Refused."""

    def show(played: PlayedStep) -> None:
        typer.echo(f"{played.outcome:10} {describe(played.step)} {played.reason}".rstrip(), err=as_json)

    logs = Path(f"{path.stem}-logs")
    result = run(play(load(text, str(path)), logs, show))
    if as_json:
        steps = [played.outcome for played in result.played]
        verdict = {
            "failed_check": result.failed_check,
            "details": result.details,
            "known_fault": result.known_fault,
        }
        typer.echo(json.dumps({"versions": result.versions, "steps": steps, **verdict}))
    else:
        typer.echo(
            f"{_cast(result)}\n{_verdict(result)}" + (f"\n  logs: {logs}/" if result.failed_check else "")
        )
    if result.failed_check:
        raise typer.Exit(FALLS_SHORT)


def _cast(result: StoryResult) -> str:
    return f"a is {result.versions[0]}, b is {result.versions[1]}"


def _verdict(result: StoryResult) -> str:
    if not result.failed_check:
        return f"clean; {_totals([result])}"
    lines = [f"after {len(result.played)} steps, this is not true: {result.failed_check}"]
    lines += [f"a known fault of {result.known_fault}"] if result.known_fault else []
    return "\n  ".join([*lines, *result.details[:MAX_DETAILS]])


def _totals(results: Sequence[StoryResult]) -> str:
    outcomes = Counter(step.outcome for result in results for step in result.played)
    steps = ", ".join(f"{number} {outcome}" for outcome, number in sorted(outcomes.items()))
    return (
        f"steps: {steps}; channels checked at the end: {sum(result.checked_channels for result in results)}"
    )


def _save(result: StoryResult, name: str) -> str:
    """Into the working directory. Returns the command that replays it."""
    path = Path(f"{name}.yaml")
    path.write_text(dump(result.played_part, f"{_cast(result)}\n{_verdict(result)}"), encoding="utf-8")
    return _replay_command(path)


def _replay_command(path: Path) -> str:
    return shlex.join(["lnsim", "run", str(path)])
