"""The YAML parser of all programs. Errors name the line but never the value, which may be a secret.

Scalars that YAML 1.1 would read surprisingly stay text, as `UnquotedScalar`. `yaml_fields.resolve` converts
them by their field's type.
"""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path
from typing import Any

import yaml

from node.errors import Invalid
from node.inputs.files import read_text
from node.inputs.text import quoted

MAX_DEPTH = 32
MAX_ALIASES = 1_000
MAX_VALUES = 200_000  # with every alias expanded
MAX_CHARACTERS = 4_000_000  # of all keys and values, likewise
MAX_NUMBER_CHARACTERS = 100

QUOTE = "put the value in single quotes"
BOOLEAN_WORD = re.compile(r"yes|no|on|off", re.IGNORECASE)
LEADING_ZERO = re.compile(r"[-+]?0[0-9_]*[0-9]")
BASE_60 = re.compile(r"[-+]?[0-9][0-9_]*(:[0-5]?[0-9])+(\.[0-9_]*)?")
DATE = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}([Tt ]+[0-9]{1,2}:[0-9]{2}:[0-9]{2}[-+:.0-9Z ]*)?")
EXPONENT = re.compile(r"[-+]?([0-9]+\.?[0-9]*|\.[0-9]+)[eE][-+]?[0-9]{1,3}")
THREE_DECIMALS = re.compile(r"[1-9][0-9]{0,2}\.[0-9]{3}")  # 50.000

_DOUBTFUL = (BOOLEAN_WORD, LEADING_ZERO, BASE_60, DATE, EXPONENT, THREE_DECIMALS)
_TAG = "tag:yaml.org,2002:"
_KNOWN_TAGS = {_TAG + name for name in ("str", "int", "float", "bool", "null", "seq", "map")}
_UNQUOTED = "unquoted"


class UnquotedScalar(str):
    """Written without quotes, and a number, a boolean or text depending on the field."""

    __slots__ = ()


def read_yaml(path: Path, example: str = "name: value") -> dict[str, Any]:
    """The mapping in a file; `example` is a line that it could have. Raises Invalid."""
    return parse_mapping(read_text(path, "name a YAML file that can be read"), str(path), example)


def parse_mapping(text: str, source: str, example: str = "name: value") -> dict[str, Any]:
    """Raises Invalid, beginning with `source`."""
    raw = parse_yaml(text, source)
    if raw is not None and not isinstance(raw, dict):
        raise Invalid(f"{source}: expected a YAML mapping; write lines such as `{example}`")
    return raw or {}


def parse_yaml(text: str, source: str) -> Any:
    """Any one value. Raises Invalid, beginning with `source`."""
    with _explaining_errors(text, source):
        loader = _YamlLoader(text)
        root = loader.root()
        return None if root is None else loader.value(root)


def split_list(listed: str, source: str) -> list[str]:
    """The items of "A,B,C" as they are written; each may itself be a list or a mapping. Raises Invalid."""
    text = f"[{listed}]"
    with _explaining_errors(text, source):
        root = _YamlLoader(text).root()
    if not isinstance(root, yaml.SequenceNode):
        return []
    return [text[node.start_mark.index : node.end_mark.index] for node in root.value]


class _YamlError(Exception):
    def __init__(self, mark: Any, text: str) -> None:
        super().__init__(text)
        self.line: int = mark.line + 1


@contextmanager
def _explaining_errors(text: str, source: str) -> Iterator[None]:
    def at(line: int, problem: str) -> Invalid:
        return Invalid(f"{source}, line {line}: {problem}" if "\n" in text else f"{source}: {problem}")

    try:
        yield
    except _YamlError as error:
        raise at(error.line, str(error)) from None
    except yaml.MarkedYAMLError as error:
        line = error.problem_mark.line + 1 if error.problem_mark else 1
        raise Invalid(f"{source}, line {line}: invalid YAML: {_syntax(error, text)}") from None
    except yaml.reader.ReaderError as error:
        raise at(text.count("\n", 0, error.position) + 1, "has a control character; remove it") from None
    except (ValueError, OverflowError):  # from the scanner, for an escape beyond Unicode
        raise Invalid(f"{source}: invalid YAML: a backslash begins an escape; {QUOTE}") from None


def _syntax(error: yaml.MarkedYAMLError, text: str) -> str:
    """Describe a syntax error ourselves, since PyYAML's messages show pieces of the value."""
    mark, begun = error.problem_mark, error.context_mark
    line = text.split("\n")[min(mark.line, text.count("\n"))] if mark else ""
    if mark and text[mark.index : mark.index + 1] == "\t":
        return "has a tab; use spaces"
    if line.startswith("```"):
        return "has a Markdown code fence; remove the lines with ```"
    if spaced := re.search(r"(?m)^[ \w-]*:?\xa0", text):  # PyYAML notices it only on a later line
        number = text.count("\n", 0, spaced.end()) + 1
        return f"line {number} has a no-break space; use plain spaces"
    within = f" in what begins on line {begun.line + 1}" if begun and mark and begun.line != mark.line else ""
    return (
        f"check the indentation, colons, brackets and quotes{within}; a value that has `: ` or a backslash, "
        "or begins with one of [ { * & ! | > % @ `, needs single quotes"
    )


class _YamlLoader(yaml.SafeLoader):
    def __init__(self, text: str) -> None:
        super().__init__(text)
        self._depth = self._aliases = self._nodes = self._values = self._characters = 0

    def root(self) -> yaml.Node | None:
        """The one document that is not empty."""
        found = None
        while self.check_node():
            node = self.get_node()
            if node is None or node.tag == _TAG + "null":
                continue
            if found is not None:
                raise _YamlError(node.start_mark, "a second YAML document begins; remove the `---` before it")
            found = node
        return found

    def compose_node(self, parent: yaml.Node | None, index: int) -> yaml.Node | None:
        event = self.peek_event()  # type: ignore[no-untyped-call]  # PyYAML's stubs
        if isinstance(event, yaml.AliasEvent):
            self._aliases += 1
            if self._aliases > MAX_ALIASES:
                raise _YamlError(event.start_mark, f"more than {MAX_ALIASES} aliases, which is the limit")
        elif event.tag is not None and event.tag not in _KNOWN_TAGS:
            raise _YamlError(event.start_mark, f"a value that begins with ! is a YAML tag; {QUOTE}")
        self._nodes += 1
        _check_values(event.start_mark, self._nodes // 2)  # half may be keys; spares parsing the rest
        self._depth += 1
        _check_depth(event.start_mark, self._depth)
        node = super().compose_node(parent, index)
        self._depth -= 1
        is_plain = isinstance(event, yaml.ScalarEvent) and event.tag is None and event.style is None
        is_short = is_plain and len(event.value) <= MAX_NUMBER_CHARACTERS  # EXPONENT takes quadratic time
        if node is not None and is_short and any(form.fullmatch(event.value) for form in _DOUBTFUL):
            node.tag = _UNQUOTED
        if isinstance(node, yaml.CollectionNode) and node.flow_style:
            _check_commas(node)
        return node

    def value(self, node: yaml.Node, depth: int = 1) -> Any:
        """Each alias becomes a copy, so that an override changes one place only."""
        _check_depth(node.start_mark, depth)  # an alias can contain itself
        self._values += 1
        _check_values(node.start_mark, self._values)
        if isinstance(node, yaml.MappingNode):
            return self._mapping(node, depth)
        if isinstance(node, yaml.SequenceNode):
            return [self.value(each, depth + 1) for each in node.value]
        return self._scalar(node)

    def _mapping(self, node: yaml.MappingNode, depth: int) -> dict[Any, Any]:
        own: dict[Any, Any] = {}
        merged: dict[Any, Any] = {}
        lines: dict[Any, int] = {}
        for key_node, value_node in node.value:
            key, value = self._key(key_node), self.value(value_node, depth + 1)
            if key in lines:
                raise _YamlError(
                    key_node.start_mark,
                    f"duplicate key {quoted(str(key), 40)}, which is also on line {lines[key]}; merge the two",
                )
            lines[key] = key_node.start_mark.line + 1
            if key_node.tag != _TAG + "merge":
                own[key] = value
                continue
            for each in reversed(value) if isinstance(value, list) else [value]:
                if not isinstance(each, dict):
                    raise _YamlError(key_node.start_mark, "`<<` takes a mapping, or a list of mappings")
                merged |= each
        return merged | own

    def _key(self, node: yaml.Node) -> Any:
        if not isinstance(node, yaml.ScalarNode):
            raise _YamlError(node.start_mark, f"a list or mapping stands where a key is expected; {QUOTE}")
        if "\xa0" in node.value:
            raise _YamlError(node.start_mark, "has a no-break space; use plain spaces")
        key = self._scalar(node)
        return str(key) if node.tag == _UNQUOTED else key

    def _scalar(self, node: yaml.Node) -> Any:
        self._characters += len(node.value)
        if self._characters > MAX_CHARACTERS:
            raise _YamlError(
                node.start_mark, f"more than {MAX_CHARACTERS} characters with aliases expanded, the limit"
            )
        if node.tag == _UNQUOTED:
            return UnquotedScalar(node.value)
        try:
            if node.tag in _KNOWN_TAGS - {_TAG + "str"} and len(node.value) <= MAX_NUMBER_CHARACTERS:
                return self.construct_object(node, deep=True)
            # JSON writes an emoji as two escapes, which PyYAML leaves apart
            return node.value.encode("utf-16", "surrogatepass").decode("utf-16")
        except (ValueError, LookupError):
            raise _YamlError(node.start_mark, f"is not a valid number, boolean or text; {QUOTE}") from None


def _check_depth(mark: Any, depth: int) -> None:
    if depth > MAX_DEPTH:
        raise _YamlError(mark, f"nested deeper than {MAX_DEPTH} levels, which is the limit")


def _check_values(mark: Any, values: int) -> None:
    if values > MAX_VALUES:
        raise _YamlError(mark, f"more than {MAX_VALUES} values with aliases expanded, the limit")


def _check_commas(node: yaml.CollectionNode) -> None:
    """Between brackets a comma ends a value, so 1,000,000 or a password with a comma falls apart."""
    problem = f"between brackets a comma ends the value; {QUOTE}"
    if isinstance(node, yaml.SequenceNode):
        for one, other in pairwise(node.value):
            is_adjacent = other.start_mark.index == one.end_mark.index + 1
            if is_adjacent and other.tag == _UNQUOTED and re.fullmatch("0[0-9]{2}", other.value):
                raise _YamlError(other.start_mark, problem)
        return
    for key, value in node.value:
        has_colon = value.start_mark.buffer[key.end_mark.index : value.end_mark.index].strip()
        if value.value == "" and value.start_mark.index >= key.end_mark.index and not has_colon:
            raise _YamlError(key.start_mark, f"a key lacks `: ` and a value, or {problem}")
