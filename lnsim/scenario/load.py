"""From a YAML file to a `Scenario`: whatever is wrong is refused with the path of the field and what was expected."""

import os
import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, cast

import msgspec
import yaml

from lnsim.scenario.check import check
from lnsim.scenario.foreign import check_leaves
from lnsim.scenario.model import PeersSpec, Scenario
from lnsim.scenario.network import whole
from lnsim.scenario.workloads import Script, Workload
from node.errors import Invalid, Refused
from node.inputs.files import MAX_TEXT_BYTES, read_text
from node.inputs.yaml_fields import resolve
from node.inputs.yaml_files import parse_mapping, parse_yaml
from node.runtime.config.model import BackendConfig
from tor.config import Check, Service

MAX_FILE_BYTES = MAX_TEXT_BYTES
PATH = re.compile(r"([A-Za-z_]\w*)|\[(\d+)\]|\.")
NUMBERED = re.compile(r"\.(\d+)(?=[.\[]|$)")  # workloads.0.rate_per_s is understood too


def load(path: Path, overrides: Sequence[str] = (), varied: str = "", *, text: str | None = None) -> Scenario:
    """`overrides` are "path=value" lines of --set, and `varied` is one of --vary. Raises Refused.

    With `text`, no file is read: `path` only names the scenario, and says where its Python files are.
    """
    text = read_text(path, "name a scenario file") if text is None else text
    raw = _parsed(text, path)
    for override in overrides:
        _set(raw, override, "--set")
    if varied:
        _set(raw, varied, "--vary")
    try:
        raw = _resolved(raw)
        scenario = msgspec.convert(raw, Scenario)
    except Invalid as error:
        raise Refused(f"{path}: {error}") from error
    except msgspec.ValidationError as error:
        raise Refused(f"{path}: {explain(_exact(error, raw), raw)}") from error
    scenario = msgspec.structs.replace(
        scenario,
        name=path.stem,
        claim=claim_of(text),
        topology=whole(scenario.topology),
        workloads=tuple(_beside(path, workload) for workload in scenario.workloads),
    )
    try:
        check(scenario)
        check_leaves(scenario, raw)
    except Refused as error:
        raise Refused(f"{path}: {error}") from error
    return scenario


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
        (("tor", "service"), Service),
        (("tor", "check"), Check),
    ):
        keys = ("topology", "cluster", *section)
        place = raw
        for key in keys[:-1]:
            place = place.get(key) if isinstance(place, dict) else None
        if isinstance(place, dict) and keys[-1] in place:
            place[keys[-1]] = resolve(place[keys[-1]], kind, ".".join(keys))
    return resolve(raw, Scenario)


def _beside(path: Path, workload: Workload) -> Workload:
    """A Python file is looked for where the scenario is, wherever we are."""
    if not isinstance(workload, Script):
        return workload
    return msgspec.structs.replace(workload, file=str(path.resolve().parent / workload.file))


def dump(scenario: Scenario) -> str:
    """A file that `load` reads back as this scenario; what is at its default is left out."""
    comment = "".join(f"# {line}\n" for line in scenario.claim.splitlines())
    raw = msgspec.to_builtins(scenario)
    body = {key: value for key, value in raw.items() if key not in ("name", "claim")}
    plain = _without_defaults(scenario, body)
    return comment + yaml.safe_dump(plain, sort_keys=False, default_flow_style=None, width=100)


def settings(text: str) -> dict[str, str]:
    """Each field of a file that is not at its default, by its path; nothing for what is no scenario."""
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


def explain(error: msgspec.ValidationError, raw: Any = None) -> str:
    """The field's path, what is wrong there, and where it helps what would be right."""
    message, _, where = str(error).partition(" - at `")
    path = where.rstrip("`").removeprefix("$").removeprefix(".") or "top level"
    kind = _at(raw, path)
    if "unknown field" in message and (known := _fields(path, kind)):
        message += f"; known here: {', '.join(known)}"
    if "Invalid value" in message and path.endswith(".run"):
        message += f"; known workloads: {', '.join(sorted(_workloads()))}"
    return f"{path}: {message}"


def _exact(error: msgspec.ValidationError, raw: dict[str, Any]) -> msgspec.ValidationError:
    """The error with the name of the group that it is about, which msgspec leaves open: topology.peers[...]."""
    if "$.topology.peers[...]" not in str(error):
        return error
    for name, spec in raw["topology"]["peers"].items():
        try:
            msgspec.convert(spec, PeersSpec)
        except msgspec.ValidationError as found:
            message, _, where = str(found).partition(" - at `")
            where = where.rstrip("`").removeprefix("$")
            return msgspec.ValidationError(f"{message} - at `$.topology.peers.{name}{where}`")
    return error


def _parsed(text: str, path: Path) -> dict[str, Any]:
    raw = parse_mapping(text, str(path), "duration_s: 30")
    for name in ("name", "claim"):
        if name in raw:
            raise Refused(f"{path}: {name}: comes from the file itself; leave it out")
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


def _at(raw: Any, path: str) -> str:
    """The `run` of the workload that a path is in."""
    keys = _keys(path)
    if keys[:1] == ["workloads"] and len(keys) > 1 and isinstance(keys[1], int):
        entries = raw.get("workloads", ()) if isinstance(raw, Mapping) else ()
        entry = entries[keys[1]] if keys[1] < len(entries) else {}
        return str(entry.get("run", "")) if isinstance(entry, Mapping) else ""
    return ""


def _workloads() -> dict[str, type[msgspec.Struct]]:
    entries = msgspec.inspect.type_info(Scenario)
    assert isinstance(entries, msgspec.inspect.StructType)
    (field,) = (each for each in entries.fields if each.name == "workloads")
    assert isinstance(field.type, msgspec.inspect.VarTupleType)
    union = field.type.item_type
    assert isinstance(union, msgspec.inspect.UnionType)
    kinds = [each for each in union.types if isinstance(each, msgspec.inspect.StructType)]
    return {str(kind.tag): kind.cls for kind in kinds}


def _fields(path: str, run: str) -> tuple[str, ...]:
    """The names that would be right at a path."""
    keys = _keys(path) if path != "top level" else []
    if run and run not in _workloads():
        return ()
    kind: Any = msgspec.inspect.type_info(_workloads()[run] if run else Scenario)
    for key in keys[2:] if run else keys:
        kind = _below(kind, key)
    if not isinstance(kind, msgspec.inspect.StructType):
        return ()
    from_the_file = ("name", "claim") if kind.cls is Scenario else ()
    return tuple(name for name in kind.cls.__struct_fields__ if name not in from_the_file)


def _below(kind: Any, key: str | int) -> Any:
    if isinstance(kind, msgspec.inspect.DictType):
        return kind.value_type
    if isinstance(kind, msgspec.inspect.VarTupleType):
        return kind.item_type
    if isinstance(kind, msgspec.inspect.StructType):
        kind = next((field.type for field in kind.fields if field.name == key), None)
    if isinstance(kind, msgspec.inspect.UnionType):  # "or None"
        kind = next((each for each in kind.types if isinstance(each, msgspec.inspect.StructType)), None)
    return kind


def _without_defaults(value: Any, raw: Any) -> Any:
    if isinstance(value, msgspec.Struct) and isinstance(raw, dict):
        kept = (
            dict.fromkeys((value.__struct_config__.tag_field or "",)) if value.__struct_config__.tag else {}
        )
        defaults = _defaults(type(value))
        return {
            name: _without_defaults(getattr(value, name, None), each)
            for name, each in raw.items()
            if name in kept or name not in defaults or getattr(value, name) != defaults[name]
        }
    if isinstance(value, dict) and isinstance(raw, dict):
        return {name: _without_defaults(value[name], raw[name]) for name in raw}
    if isinstance(value, tuple) and isinstance(raw, list | tuple):
        return [_without_defaults(each, plain) for each, plain in zip(value, raw, strict=True)]
    return raw


def _defaults(kind: type[msgspec.Struct]) -> dict[str, Any]:
    info = msgspec.inspect.type_info(kind)
    assert isinstance(info, msgspec.inspect.StructType)
    return {field.name: _default(field) for field in info.fields}


def _default(field: msgspec.inspect.Field) -> Any:
    return field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
