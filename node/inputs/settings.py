"""Converts parsed YAML to a typed configuration, and prints the defaults as a commented file."""

from typing import Any, TypeVar

import msgspec
import yaml
from msgspec import Struct

from node.errors import Invalid
from node.inputs.yaml_fields import resolve

C = TypeVar("C", bound=Struct)


def typed(raw: dict[str, Any], kind: type[C], defaults_command: str) -> C:
    """Raises Invalid with the field and a remedy, which may name the command that prints the defaults."""
    try:
        return msgspec.convert(resolve(raw, kind), kind)
    except msgspec.ValidationError as error:
        message, _, where = str(error).partition(" - at `")
        field = where.rstrip("`").removeprefix("$.")
        if not field and "unknown field" in message:
            remedy = f"known fields here are: {', '.join(kind.__struct_fields__)}"
        else:
            remedy = f"{defaults_command} shows every field with its meaning"
        raise Invalid(f"{field or 'top level'}: {message}; {remedy}") from error


def documented_defaults(kind: type[Struct], indent: str = "") -> str:
    """A YAML file with every field at its default, each under a comment that says what it is for."""
    lines = [f"# {kind.__doc__}"] if kind.__doc__ and not indent else []
    info = msgspec.inspect.type_info(kind)
    assert isinstance(info, msgspec.inspect.StructType)
    for field in info.fields:
        if isinstance(field.type, msgspec.inspect.StructType):
            lines += [f"{indent}{field.name}:", documented_defaults(field.type.cls, indent + "  ").rstrip()]
        else:
            extra = getattr(field.type, "extra_json_schema", None) or {}
            lines.append(f"{indent}# {extra.get('description', '')}")
            default = {} if field.default is msgspec.NODEFAULT else field.default
            value = yaml.safe_dump(msgspec.to_builtins(default), default_flow_style=True, width=1_000)
            lines.append(f"{indent}{field.name}: {value.removesuffix('...' + chr(10)).strip()}")
    return "\n".join(lines) + "\n"
