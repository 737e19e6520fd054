"""What `run`, `sweep` and `capacity` share: the scenario file, live metrics and the command to reproduce."""

import re
import shlex
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import typer
from msgspec import Struct

from lnsim.commands.importer.direct import as_scenario_text, read_any
from lnsim.commands.importer.polar import is_directory
from lnsim.report.live import DASHBOARD, LiveMetrics, serving
from lnsim.scenario.library import find
from lnsim.scenario.load import dump, load
from lnsim.scenario.model import Scenario
from lnsim.scenario.running import HIDDEN, without_passwords

URL_PASSWORD = re.compile(r"(?<=://)([^:/@]*):.*@")
SET_PASSWORD = re.compile(
    r"""(\.password=).*|(\bpassword["']?: *)(?:"(?:\\.|[^"])*"|'(?:''|[^'])*'|[^,}]*)"""
)


class ScenarioSource(Struct, frozen=True):
    """A scenario's text, which for a sim-ln file or a Polar network is not that of `path`."""

    path: Path
    text: str

    @staticmethod
    def read(file: Path, *, tell: bool = False) -> "ScenarioSource":
        """A scenario, a story, a name from the library, a sim-ln file or a Polar network, known by its content.

        `tell`: print what a conversion assumed or left out. Raises Refused.
        """
        path = file if is_directory(file) else find(file)
        if isinstance(content := read_any(path), str):
            return ScenarioSource(path, content)
        text, notes = as_scenario_text(content, path)
        if tell and notes:
            typer.echo("\n".join(notes), err=True)
        return ScenarioSource(file.resolve(), text)

    def load(self, overrides: Sequence[str] = (), varied: str = "") -> Scenario:
        """Raises Refused."""
        return load(self.path, overrides, varied, text=self.text)


def shown(scenario: Scenario) -> str:
    """The scenario's text for a report, without passwords."""
    return dump(without_passwords(scenario))


def reproduce(command: str, file: Path, **options: object) -> str:
    """The command line with these options. Passwords are left out, because reports are shown to others."""
    words = ["lnsim", command, str(file)]
    for name, given in options.items():
        option = f"--{name.replace('_', '-')}"
        for value in given if isinstance(given, list) else [given]:
            if value is True:
                words.append(option)
            elif value is not None and value is not False and value != "":
                words += [option, redacted(str(value))]
    return shlex.join(words)


def redacted(value: str) -> str:
    """An option's value without the password in it."""
    return SET_PASSWORD.sub(rf"\1\2{HIDDEN}", URL_PASSWORD.sub(rf"\1:{HIDDEN}@", value))


@contextmanager
def live_metrics(address: str) -> Iterator[LiveMetrics | None]:
    """Raises Refused."""
    with serving(address) as live:
        if live is not None:
            typer.echo(
                f"live metrics: {live.url}/metrics; Grafana dashboard: {live.url}/{DASHBOARD}", err=True
            )
        yield live
