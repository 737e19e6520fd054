"""A parameter sweep's directory: a manifest, and one result per finished run, from which it resumes."""

import hashlib
from importlib.metadata import version
from pathlib import Path

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from lnsim.commands.sweep.plan import ParameterSweepPlan, ScenarioVariant
from lnsim.report import directory as reports
from lnsim.report.result import RunResult
from lnsim.scenario.model import Scenario
from lnsim.scenario.workloads import Script
from node.errors import Refused
from node.inputs.files import read_text
from node.inputs.json_files import decode_json

MANIFEST = "sweep.json"
REMEDY = "name another --report directory, or delete this one to start again"


class ParameterSweepManifest(Struct, frozen=True):
    """All that must be the same for runs to share a table."""

    vary: str
    mode: str
    seed: int
    version: str
    scenario: str  # a digest of all variants, and of the files that they name


def begin(directory: Path, plan: ParameterSweepPlan, mode: str, seed: int | None, fallback_seed: int) -> int:
    """Start a sweep or resume it, and return its first seed. Raises Refused if the directory holds anything else."""
    file = directory / MANIFEST
    before = _read(file) if file.exists() else None
    if seed is None:
        seed = fallback_seed if before is None else before.seed
    vary = f"{plan.path}={','.join(each.value for each in plan.variants)}"
    manifest = ParameterSweepManifest(vary, mode, seed, version("lnsim"), _digest(plan))
    if before is None:
        if taken := next((each.folder for each in plan.variants if (directory / each.folder).exists()), None):
            raise Refused(
                f"{directory}: already has {taken}, which no sweep wrote; name another --report directory"
            )
        _write(msgspec.json.encode(manifest), file)
        return seed
    for field in ("vary", "mode", "seed", "version"):
        if (old := getattr(before, field)) != (new := getattr(manifest, field)):
            raise Refused(f"{directory}: holds a sweep with {field} {old}, not {new}; {REMEDY}")
    if before.scenario != manifest.scenario:
        raise Refused(
            f"{directory}: the scenario, a file that it names or --set changed since this sweep began; {REMEDY}"
        )
    return seed


def finished(directory: Path, variant: ScenarioVariant, turn: int) -> RunResult | None:
    """Raises Refused."""
    file = _place(directory, variant, turn)
    return reports.read(file) if file.exists() else None


def keep(directory: Path, variant: ScenarioVariant, turn: int, result: RunResult) -> None:
    """Raises Refused."""
    _write(reports.to_json(result), _place(directory, variant, turn))


def _place(directory: Path, variant: ScenarioVariant, turn: int) -> Path:
    return directory / variant.folder / str(turn) / reports.RESULT


def _write(data: bytes, file: Path) -> None:
    """Write atomically, since the sweep may be killed at any time."""
    partial = file.with_suffix(".partial")
    reports.write_file(data, partial)
    partial.replace(file)


def _read(file: Path) -> ParameterSweepManifest:
    try:
        return decode_json(read_text(file).encode(), str(file), ParameterSweepManifest)
    except Refused as error:
        raise Refused(f"{error}; {REMEDY}") from error


def _digest(plan: ParameterSweepPlan) -> str:
    scenarios = [_by_content(each.scenario) for each in plan.variants]
    return hashlib.sha256(msgspec.json.encode(scenarios)).hexdigest()


def _by_content(scenario: Scenario) -> Scenario:
    """With digests in place of file names, and without its comment."""
    workloads = tuple(
        replace(each, file=_file_digest(each.file)) if isinstance(each, Script) else each
        for each in scenario.workloads
    )
    topology = scenario.topology
    if topology.graph is not None and topology.graph.file:
        topology = replace(topology, graph=replace(topology.graph, file=_file_digest(topology.graph.file)))
    return replace(scenario, workloads=workloads, topology=topology, claim="")


def _file_digest(name: str) -> str:
    try:
        with Path(name).open("rb") as file:
            return hashlib.file_digest(file, "sha256").hexdigest()
    except OSError as error:
        raise Refused(f"{name}: {error.strerror}; correct the scenario's `file`") from error
