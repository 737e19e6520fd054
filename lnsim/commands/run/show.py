"""Displays a run's progress: as a live screen, as plain lines, or not at all."""

import asyncio

from msgspec.structs import replace

from lnsim.commands.view.live import live
from lnsim.commands.view.scene import EventLine, ScenarioProgress, ViewSnapshot, scene_of
from lnsim.report.time_left import TimeLeftEstimator, format_duration
from lnsim.run.runner import ScenarioRun

PHASES = {
    "starting": "starting processes",
    "building": "connecting peers, opening channels",
    "running": "running",
    "settling": "waiting for payments in flight",
    "checking": "checking the invariants",
    "stopping": "stopping",
    "done": "done",
}
LINE_S = 2.0
LONG_S = 2.0  # the longest time without a progress line, at first


class ProgressDisplay:
    """The base class, which shows nothing."""

    def say(self, kind: str, text: str) -> None:
        """Show a progress message. `kind` is good, bad or info."""

    async def run(self, run: ScenarioRun) -> None:
        """Until cancelled."""


class QuietDisplay(ProgressDisplay):
    """For programs. It also suppresses the nodes' log in a deterministic simulation."""


class LineDisplay(ProgressDisplay):
    """For logs and pipes: a line for each event, and a periodic one with the metrics."""

    def say(self, kind: str, text: str) -> None:
        print(f"{kind:4}  {text}", flush=True)  # noqa: T201 - this is the output

    async def run(self, run: ScenarioRun) -> None:
        told, phase, running = 0, "", TimeLeftEstimator()
        while True:
            await asyncio.sleep(LINE_S)
            marks = run.stage.recorder.marks
            for mark in marks[told:]:
                _line(mark.at_s, mark.text)
            told = len(marks)
            share = run.now_s / run.stage.scenario.duration_s
            if run.phase != phase:
                phase, running, again_s = run.phase, TimeLeftEstimator(share), LONG_S
            if phase == "running":
                value = run.stage.recorder.counter
                _line(
                    run.now_s,
                    f"{value('payments.settled'):.0f} payments settled, {value('payments.failed'):.0f} failed"
                    f"{running.told(share)}",
                )
            elif running.passed_s > again_s:  # less and less often
                again_s *= 2
                self.say("info", f"{PHASES[phase]}, for {format_duration(running.passed_s)} so far")


def _line(at_s: float, text: str) -> None:
    print(f"{at_s:6.1f} s  {text}", flush=True)  # noqa: T201 - this is the output


class ScreenDisplay(ProgressDisplay):
    """The live view, for a terminal."""

    def __init__(self) -> None:
        self._words: list[EventLine] = []
        self._phase, self._since = "", TimeLeftEstimator()

    def say(self, kind: str, text: str) -> None:
        self._words.append(EventLine(None, kind, text))

    async def run(self, run: ScenarioRun) -> None:
        await live(lambda: self.scene(run))

    def scene(self, run: ScenarioRun) -> ViewSnapshot:
        stage, share = run.stage, run.now_s / run.stage.scenario.duration_s
        if run.phase != self._phase:
            self._phase, self._since = run.phase, TimeLeftEstimator(share)
        time = (
            self._since.told(share)
            if run.phase == "running"
            else f", {format_duration(self._since.passed_s)}"
        )
        metrics, marks = stage.recorder.metrics(), stage.recorder.marks
        own = ("backend", *stage.frontends) if stage.hub is not None else ()
        measured = [
            name
            for name in ("chain", "workers", "tor", "lntor", *stage.scenario.topology.nodes)
            if f"{name}.rss_mb.last" in metrics
        ]
        crowds = (key for key in metrics if key.startswith("swarm.") and key.endswith(".connected.last"))
        return replace(
            scene_of(run, metrics, {name: name for name in (*own, *measured)}),
            phase=PHASES[run.phase] + time,
            notes=(*self._words, *(EventLine(mark.at_s, mark.kind, mark.text) for mark in marks)),
            progress=ScenarioProgress(
                name=stage.scenario.name,
                claim=stage.scenario.claim,
                duration_s=stage.scenario.duration_s,
                marks=tuple(marks),
                standings=tuple(run.judge.standings(run.now_s)),
                crowds={key.split(".")[1]: metrics[key] for key in crowds},
            ),
        )
