"""What a person sees of a run: a live screen, plain lines, or nothing."""

import asyncio
import time
from typing import Protocol

from rich.console import Console
from rich.live import Live

from lnsim.commands.run.screen import PHASES, render
from lnsim.report.time_left import TimeLeft, spoken
from lnsim.run.runner import Run

FRAME_S = 0.2
LINE_S = 2.0
LONG_S = 2.0  # nobody is left without a word for longer, at first


class Show(Protocol):
    def say(self, kind: str, text: str) -> None:
        """A word while it goes on; kind is good, bad or info."""
        ...

    async def run(self, run: Run) -> None:
        """Until cancelled."""
        ...


class Quiet:
    """For machines."""

    def say(self, kind: str, text: str) -> None:
        pass

    async def run(self, run: Run) -> None:
        pass


class Lines:
    """For logs and pipes: a line for each event, and one now and then for the figures."""

    def say(self, kind: str, text: str) -> None:
        print(f"{kind:4}  {text}", flush=True)  # noqa: T201 - this is the output

    async def run(self, run: Run) -> None:
        told, phase, running = 0, "", TimeLeft()
        while True:
            await asyncio.sleep(LINE_S)
            marks = run.stage.recorder.marks
            for mark in marks[told:]:
                _line(mark.at_s, mark.text)
            told = len(marks)
            share = run.now_s / run.stage.scenario.duration_s
            if run.phase != phase:
                phase, running, again_s = run.phase, TimeLeft(share), LONG_S
            if phase == "running":
                value = run.stage.recorder.counter
                _line(
                    run.now_s,
                    f"{value('payments.settled'):.0f} payments settled, {value('payments.failed'):.0f} failed"
                    f"{running.told(share)}",
                )
            elif running.passed_s > again_s:  # less and less often
                again_s *= 2
                self.say("info", f"{PHASES[phase]}, for {spoken(running.passed_s)} so far")


def _line(at_s: float, text: str) -> None:
    print(f"{at_s:6.1f} s  {text}", flush=True)  # noqa: T201 - this is the output


class Screen:
    """For a terminal."""

    def __init__(self) -> None:
        self._words: list[tuple[str, str]] = []

    def say(self, kind: str, text: str) -> None:
        self._words.append((kind, text))

    async def run(self, run: Run) -> None:
        console, drawn_s, phase, running = Console(), 0.0, "", TimeLeft()
        with Live(console=console, screen=True, auto_refresh=False) as live:
            while True:
                if run.phase != phase:
                    phase, running = run.phase, TimeLeft(run.now_s / run.stage.scenario.duration_s)
                if time.perf_counter() - drawn_s >= FRAME_S:  # minutes of a virtual world pass in a second
                    screen = render(run, self._words, console.width, console.height, running)
                    live.update(screen, refresh=True)
                    drawn_s = time.perf_counter()
                await asyncio.sleep(FRAME_S)
