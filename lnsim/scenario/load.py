"""Loads a `Scenario` from YAML. Errors give the field's path and the expected value."""

import os
import re
from collections.abc import Iterator, Mapping, Sequence
from difflib import get_close_matches
from pathlib import Path
from types import UnionType
from typing import Any, cast, get_args, get_origin, get_type_hints

import msgspec
import yaml

from lnsim.scenario import registry
from lnsim.scenario.check import check, located
from lnsim.scenario.foreign import check_leaves
from lnsim.scenario.model import NodeSpec, PeersSpec, Scenario
from lnsim.scenario.network import whole
from lnsim.scenario.running import beside
from lnsim.scenario.values import example, expand
from lnsim.scenario.workloads import Script, Workload, tag_of
from node.config.model import BackendConfig
from node.errors import Invalid, Refused
from node.inputs.files import MAX_TEXT_BYTES, read_text
from node.inputs.text import printable, printable_lines
from node.inputs.yaml_fields import resolve
from node.inputs.yaml_files import parse_mapping, parse_yaml
from tor.config import HealthCheckConfig, OnionServiceConfig

MAX_FILE_BYTES = MAX_TEXT_BYTES
FROM_THE_FILE = ("name", "claim")  # its name and its first comment
NAMED_FIELD = re.compile(r"(unknown|required) field `(.*)`", re.DOTALL)
PATH = re.compile(r"([A-Za-z_]\w*)|\[(\d+)\]|\.")
NUMBERED = re.compile(r"\.(\d+)(?=[.\[]|$)")  # workloads.0.rate_per_s is understood too


def load(
    path: Path,
    overrides: Sequence[str] = (),
    varied: str = "",
    *,
    text: str | None = None,
    is_checked: bool = True,
) -> Scenario:
    """`overrides` are "path=value" lines of --set, and `varied` is one of --vary. Raises Refused.

    With `text`, no file is read: `path` only names the scenario, and says where its Python files are.
    Without `is_checked`, the caller checks the workloads, against a topology of its own.
    """
    try:
        return _load(
            path,
            read_text(path, "name a scenario file") if text is None else text,
            overrides,
            varied,
            is_checked,
        )
    except Refused as error:
        error.args = (printable_lines(str(error)),)  # it quotes the file's keys and values
        raise


def _load(path: Path, text: str, overrides: Sequence[str], varied: str, is_checked: bool) -> Scenario:
    raw = _parsed(text, path)
    for override in overrides:
        _set(raw, override, "--set")
    if varied:
        _set(raw, varied, "--vary")
    try:
        raw = _resolved(raw)
        scenario = msgspec.convert(raw, Scenario)
        topology = beside(path.resolve().parent, whole(scenario.topology))
    except Invalid as error:
        raise Refused(f"{path}: {error}") from error
    except msgspec.ValidationError as error:
        raise Refused(f"{path}: {_explain(error, raw)}") from error
    scenario = msgspec.structs.replace(
        scenario,
        name=printable(path.stem),
        claim=claim_of(text),
        topology=topology,
        workloads=tuple(_beside(path, workload) for workload in scenario.workloads),
    )
    if not is_checked:
        return scenario
    try:
        check(scenario)
        check_leaves(scenario, raw)
    except Refused as error:
        raise Refused(f"{path}: {error}") from error
    return scenario


def parse_workloads(listed: Sequence[Any], directory: Path) -> tuple[Workload, ...]:
    """Entries of `workloads`, not checked against any topology. `directory` has their Python files. Raises Refused."""
    raw = _resolved({"duration_s": 1, "workloads": list(listed)})
    try:
        workloads = msgspec.convert(raw, Scenario).workloads
    except msgspec.ValidationError as error:
        raise Refused(_explain(error, raw)) from error
    return tuple(_beside(directory / "workloads", workload) for workload in workloads)


def as_text(value: object) -> str:
    """Python values as YAML, for `load`. Raises Refused."""

    def plain(each: object) -> object:
        return dict(each) if isinstance(each, Mapping) else os.fspath(cast(Path, each))

    try:
        built = msgspec.to_builtins(value, enc_hook=plain)
    except TypeError:
        raise Refused(f"{value!r:.80}: use only numbers, strings, paths, lists and mappings") from None
    text = yaml.safe_dump(built, sort_keys=False, default_flow_style=True, width=MAX_FILE_BYTES)
    return text.removesuffix("...\n").strip()


def _resolved(raw: Any) -> Any:
    """The node's settings within are plain mappings to `Scenario`, so their own types read them first."""
    for section, kind in (
        (("backend",), BackendConfig),
        (("tor", "service"), OnionServiceConfig),
        (("tor", "check"), HealthCheckConfig),
    ):
        keys = ("topology", "cluster", *section)
        place = raw
        for key in keys[:-1]:
            place = place.get(key) if isinstance(place, dict) else None
        if isinstance(place, dict) and keys[-1] in place:
            path = ".".join(keys)
            place[keys[-1]] = resolve(expand(place[keys[-1]], kind, path), kind, path)
    return resolve(expand(raw, Scenario), Scenario)


def _beside(path: Path, workload: Workload) -> Workload:
    """Resolve a script's path relative to the scenario file, and not to the working directory."""
    if not isinstance(workload, Script):
        return workload
    return msgspec.structs.replace(workload, file=str(path.resolve().parent / workload.file))


def dump(scenario: Scenario) -> str:
    """A file that `load` reads back as this scenario; what is at its default is left out."""
    comment = "".join(f"# {line}\n" for line in scenario.claim.splitlines())
    raw = msgspec.to_builtins(scenario)
    body = {key: value for key, value in raw.items() if key not in FROM_THE_FILE}
    plain = _without_defaults(scenario, body)
    return comment + yaml.safe_dump(plain, sort_keys=False, default_flow_style=None, width=100)


def settings(text: str) -> dict[str, str]:
    """A file's fields that differ from their defaults, by path; empty if it is not a valid scenario."""
    try:
        scenario = msgspec.convert(_resolved(parse_yaml(text, "scenario")), Scenario)
    except (Invalid, msgspec.ValidationError):
        return {}
    # As `load` completes it, so that a file and its `dump` agree wherever the file lay.
    workloads = tuple(
        msgspec.structs.replace(each, file=Path(each.file).name) if isinstance(each, Script) else each
        for each in scenario.workloads
    )
    scenario = msgspec.structs.replace(scenario, topology=whole(scenario.topology), workloads=workloads)
    return dict(_flat(_without_defaults(scenario, msgspec.to_builtins(scenario)), ""))


def _flat(value: Any, path: str) -> Iterator[tuple[str, str]]:
    if isinstance(value, dict):
        for key, each in value.items():
            yield from _flat(each, f"{path}.{key}" if path else key)
    elif isinstance(value, list) and any(isinstance(each, dict) for each in value):
        for number, each in enumerate(value):
            yield from _flat(each, f"{path}[{number}]")
    else:
        yield path, str(value)


def claim_of(text: str) -> str:
    """The comment that a file begins with."""
    lines: list[str] = []
    for line in map(str.strip, text.lstrip("\ufeff").splitlines()):
        if line.startswith("#"):
            lines.append(line.lstrip("#").strip())
        elif lines or not (line in ("", "---") or line.startswith("%YAML")):
            break
    return "\n".join(lines).strip()


def _explain(error: msgspec.ValidationError, raw: Any) -> str:
    """The field's path, what is wrong there, and where it helps what would be right."""
    message, path = located(error)
    for section, kind in (("peers", PeersSpec), ("nodes", NodeSpec)):
        if not path.startswith(f".topology.{section}[...]"):  # msgspec does not say which one
            continue
        for name, spec in raw["topology"][section].items():
            try:
                msgspec.convert(spec, kind)
            except msgspec.ValidationError as found:
                message, path = located(found, f".topology.{section}.{name}")
                break
    keys, named = _keys(path), NAMED_FIELD.search(message)
    if named and named[1] == "unknown":
        if known := _fields(raw, keys):
            meant = [name for name in known if name.startswith(f"{named[2]}_")]
            meant = meant or get_close_matches(named[2], known, 1, 0.8)
            message += f"; known here: {', '.join(known)}" + (f"; is it {meant[0]}?" if meant else "")
    elif named and (valid := example(raw, Scenario, [*keys, named[2]], named[2])):
        message += f"; write for example {named[2]}: {valid}"
    elif not named and keys and (valid := example(raw, Scenario, keys, path)):
        message += f"; write for example {valid}"
    if "Invalid value" in message and path.endswith(".run"):
        message += f"; known workloads: {', '.join(map(tag_of, registry.runners()))}"
    return f"{path.removeprefix('.') or 'top level'}: {message}"


def _fields(raw: Any, keys: Sequence[str | int]) -> list[str]:
    """The names that would be right at this place of the file."""
    kind: Any = Scenario
    for key in keys:
        raw = raw[key]
        if get_origin(kind) is dict:
            kind = get_args(kind)[1]
        elif get_origin(kind) is tuple:
            kind = get_args(kind)[0]
        else:
            kind = get_type_hints(kind)[str(key)]
        if kind == registry.AnyWorkload:
            kind = next(each for each in registry.runners() if tag_of(each) == raw["run"])
        elif isinstance(kind, UnionType):  # a section that may be None
            kind = get_args(kind)[0]
    return [name for name in kind.__struct_fields__ if kind is not Scenario or name not in FROM_THE_FILE]


def _parsed(text: str, path: Path) -> dict[str, Any]:
    raw = parse_mapping(text, str(path), "duration_s: 30")
    for name in FROM_THE_FILE:
        if name in raw:
            raise Refused(f"{path}: {name}: comes from the file itself; leave it out")
    if "sim_network" in raw or (
        raw.keys() & {"nodes", "network"} and not raw.keys() & Scenario.__struct_fields__
    ):
        raise Refused(
            f"{path}: is not a scenario; `lnsim import` converts the JSON of sim-ln and Polar to one"
        )
    return raw


def _set(raw: Any, override: str, option: str) -> None:
    """One --set: the path as error messages print it."""
    path, equals, text = override.partition("=")
    keys = _keys(path)
    if not equals or not keys:
        raise Refused(f"{option} {override}: write PATH=VALUE, such as workloads[0].rate_per_s=50")
    place = raw
    for depth, key in enumerate(keys[:-1]):
        place = _step(place, key, keys[depth + 1], f"{option} {override}")
    last = keys[-1]
    if not (isinstance(place, dict) if isinstance(last, str) else _holds(place, last)):
        raise Refused(f"{option} {override}: there is no {path} in the file")
    place[last] = parse_yaml(text, f"{option} {override}")


def _holds(place: Any, number: int) -> bool:
    return isinstance(place, list) and number < len(place)


def _step(place: Any, key: str | int, following: str | int, argument: str) -> Any:
    if isinstance(key, int) and _holds(place, key):
        return place[key]
    if isinstance(place, dict) and isinstance(key, str):
        return place.setdefault(key, {}) if isinstance(following, str) else place.get(key)
    raise Refused(f"{argument}: there is no {key} at this place of the file")


def _keys(path: str) -> list[str | int]:
    dotted = NUMBERED.sub(r"[\1]", path)
    if PATH.sub("", dotted):
        return []
    return [int(number) if number else name for name, number in PATH.findall(dotted) if name or number]


def _without_defaults(value: Any, raw: Any) -> Any:
    if isinstance(value, msgspec.Struct) and isinstance(raw, dict):
        defaults = {
            each.name: each.default if each.default_factory is msgspec.NODEFAULT else each.default_factory()
            for each in msgspec.structs.fields(value)
        }
        return {
            name: _without_defaults(getattr(value, name, None), each)
            for name, each in raw.items()
            if name not in defaults
            or getattr(value, name) != defaults[name]  # a workload's `run` is no field
        }
    if isinstance(value, dict) and isinstance(raw, dict):
        return {name: _without_defaults(value[name], raw[name]) for name in raw}
    if isinstance(value, tuple) and isinstance(raw, list | tuple):
        return [_without_defaults(each, plain) for each, plain in zip(value, raw, strict=True)]
    return raw
