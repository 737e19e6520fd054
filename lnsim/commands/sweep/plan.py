"""The runs of a parameter sweep, and their order. Every variant is validated before the first run."""

import re
from collections.abc import Sequence
from pathlib import Path

from msgspec import Struct

from lnsim.commands.run.invocation import ScenarioSource
from lnsim.scenario.model import Scenario
from node.errors import Refused
from node.inputs.yaml_files import split_list

MAX_VALUES = 32
MAX_LABEL_LENGTH = 40  # in a directory's name
EXAMPLE = "topology.cluster.frontends=1,2,4"
PLAIN = re.compile(r"\w[\w.-]*", re.ASCII)


class ScenarioVariant(Struct, frozen=True):
    """The scenario with one of the values. `folder` holds its runs."""

    value: str
    folder: str
    scenario: Scenario


class ParameterSweepPlan(Struct, frozen=True):
    path: str
    variants: list[ScenarioVariant]

    def order(self, repeat: int) -> list[tuple[int, ScenarioVariant]]:
        """Rounds, counted from 1. Each begins with another value, so that a drifting machine favours none."""
        count = len(self.variants)
        return [
            (turn + 1, self.variants[(turn + step) % count])
            for turn in range(repeat)
            for step in range(count)
        ]


def plan(file: Path, vary: str, overrides: Sequence[str]) -> ParameterSweepPlan:
    """Raises Refused."""
    path, _, listed = vary.partition("=")
    values = _values(listed, vary)
    if not path or not 2 <= len(values) <= MAX_VALUES:
        raise Refused(f"--vary {vary}: write PATH=A,B,C with 2 to {MAX_VALUES} values, such as {EXAMPLE}")
    if path == "seed":
        raise Refused(f"--vary {vary}: each round has its own seed already; use --repeat and --seed")
    if any(each.partition("=")[0] == path for each in overrides):
        raise Refused(f"--vary {vary}: {path} is also given to --set; leave one out")
    source = ScenarioSource.read(file, tell=True)
    _check_group(path, source.load(overrides))
    are_plain = all(PLAIN.fullmatch(value) and len(value) <= MAX_LABEL_LENGTH for value in values)
    variants: list[ScenarioVariant] = []
    for number, value in enumerate(values, 1):
        scenario = _varied(source, overrides, f"{path}={value}")
        if twin := next((each for each in variants if each.scenario == scenario), None):
            raise Refused(f"--vary {vary}: {twin.value} and {value} give the same scenario; leave one out")
        variants.append(ScenarioVariant(value, value if are_plain else f"value-{number}", scenario))
    return ParameterSweepPlan(path, variants)


def _values(listed: str, vary: str) -> list[str]:
    """Split as a YAML list is, so that a value may itself be a list or a mapping."""
    try:
        return split_list(listed, f"--vary {vary}")
    except Refused as error:
        raise Refused(f"{error}; write PATH=A,B,C, such as {EXAMPLE}") from error


def _check_group(path: str, scenario: Scenario) -> None:
    """A misspelt group would be valid, as a new group that no workload uses."""
    found = re.match(r"topology\.peers\.(\w+)", path)
    if found and found[1] not in scenario.topology.peers:
        known = ", ".join(scenario.topology.peers) or "none"
        raise Refused(f"--vary {path}: there is no group {found[1]}; known groups: {known}")


def _varied(source: ScenarioSource, overrides: Sequence[str], setting: str) -> Scenario:
    try:
        return source.load(overrides, setting)
    except Refused as error:
        raise Refused(f"--vary {setting}: {str(error).removeprefix(f'--vary {setting}: ')}") from error
