"""Takes the node's settings out of a backend's file, and keeps the rest as it was written."""

import os
from contextlib import suppress
from pathlib import Path
from typing import Any

import yaml

from node.config import scope
from node.errors import Refused
from node.inputs.files import read_text
from node.inputs.yaml_files import UnquotedScalar, parse_mapping


def node_keys(path: Path) -> list[str]:
    """Those that the file has a line for. Raises Refused."""
    raw = parse_mapping(read_text(path), str(path))
    return [key for key in scope.flattened(_backend_section(raw)) if key in scope.DEFAULTS]


def without_node_keys(text: str, source: str) -> str:
    """Comments and layout stay, unless a line mixes the node's keys with the host's. Raises Refused."""
    raw = parse_mapping(text, source)
    is_standalone = _backend_section(raw) is not raw
    kept = raw | {"backend": scope.of_host(raw["backend"])} if is_standalone else scope.of_host(raw)
    with suppress(Refused, yaml.YAMLError):
        root = yaml.compose(text, yaml.SafeLoader)
        gone = _lines_of(root, kept) if isinstance(root, yaml.MappingNode) else set()
        shorter = "".join(
            line for number, line in enumerate(text.splitlines(keepends=True)) if number not in gone
        )
        if parse_mapping(shorter, source) == kept:
            return shorter
    anew = yaml.dump(kept, Dumper=_Dumper, sort_keys=False, allow_unicode=True)
    if parse_mapping(anew, source) != kept:
        raise Refused(
            f"{source}: cannot be rewritten; the database has its settings, so remove their lines yourself"
        )
    return anew


def _backend_section(raw: dict[str, Any]) -> dict[str, Any]:
    section = raw.get("backend")
    return section if isinstance(section, dict) else raw


def _lines_of(mapping: yaml.MappingNode, kept: dict[str, Any]) -> set[int]:
    """The numbers of the lines of all entries that `kept` lacks."""
    lines: set[int] = set()
    for key, value in mapping.value:
        if key.value not in kept:
            lines.update(range(key.start_mark.line, _last_line(value) + 1))
        elif isinstance(value, yaml.MappingNode) and isinstance(kept[key.value], dict):
            lines |= _lines_of(value, kept[key.value])
    return lines


def _last_line(node: yaml.Node) -> int:
    """A block ends where the next entry begins, which would include that entry's comment."""
    if isinstance(node, yaml.CollectionNode) and not node.flow_style:
        last = node.value[-1]
        return _last_line(last[1] if isinstance(last, tuple) else last)
    return int(node.end_mark.line - (node.end_mark.column == 0))


class _Dumper(yaml.SafeDumper):
    """Writes a scalar whose type depends on its field as it was read: without quotes."""

    def represent_unquoted(self, scalar: UnquotedScalar) -> yaml.Node:
        text = str.__str__(scalar)
        return self.represent_scalar(self.resolve(yaml.ScalarNode, text, (True, False)), text)  # type: ignore[no-untyped-call]  # PyYAML's stubs


_Dumper.add_representer(UnquotedScalar, _Dumper.represent_unquoted)


def rewrite(path: Path) -> Path:
    """Returns where the former file is kept. Both get its owner and mode. Raises Refused."""
    path = path.resolve()
    text, former = read_text(path), path.with_name(f"{path.name}.before-migrate")
    try:
        status = path.stat()
        for target, content in ((former, text), (path, without_node_keys(text, str(path)))):
            draft = path.with_name(f".{path.name}.new")
            draft.unlink(missing_ok=True)
            with open(
                draft, "x", encoding="utf-8", opener=lambda name, flags: os.open(name, flags, 0o600)
            ) as file:
                os.fchown(file.fileno(), status.st_uid, status.st_gid)
                os.fchmod(file.fileno(), status.st_mode & 0o777)
                file.write(content)
                file.flush()
                os.fsync(file.fileno())
            draft.replace(target)
    except OSError as error:
        raise Refused(
            f"{path}: {error.strerror}; the database has its settings now, so remove their lines yourself"
        ) from error
    return former
