"""`lnnode config`: the node's settings, which are stored in its database."""

import datetime as dt
import json
from typing import Annotated

import typer
import yaml

from node.errors import Invalid, Refused
from node.inputs.text import printable
from node.inputs.yaml_files import parse_mapping
from node.operations.daily import AsJson, print_json, print_table
from node.operations.node_options import CommandClient, with_node_options
from node.runtime.config import scope
from node.runtime.config.scope import Values
from node.runtime.editor import edited
from node.schema.status import ChangedSettings

EDIT_HEADER = (
    "# The node's settings, version {version}. A line that you remove returns to its default.\n"
    "# `lnnode check-config backend --defaults` describes each.\n"
)

app = typer.Typer(no_args_is_help=True, help="Show and change the node's settings, for all backends at once.")


def get(
    node: CommandClient,
    key: Annotated[str, typer.Argument(help="A key such as fees.ppm, or a section. Default: all.")] = "",
    as_json: AsJson = False,
) -> None:
    """Show the node's settings."""
    seen = node.getconfig()
    values = {each: value for each, value in seen["values"].items() if not key or scope.is_within(each, key)}
    if not values:
        scope.check_key(key)
        raise Refused(f"{key}: the leader's release lacks this setting; upgrade it first")
    if as_json:
        print_json(values.get(key, values))
    elif key in values:
        typer.echo(printable(values[key] if isinstance(values[key], str) else json.dumps(values[key])))
    else:
        typer.echo(f"# version {seen['version']}\n{_as_yaml(values)}", nl=False)
    _say_pending([each for each in seen["pending"] if each in values])


def set_values(
    node: CommandClient,
    pairs: Annotated[
        list[str],
        typer.Argument(metavar="KEY VALUE...", help="Also KEY=VALUE. Separate a list's entries by commas."),
    ],
) -> None:
    """Change settings, all or none. Every backend checks them first."""
    values, words = {}, iter(pairs)
    for word in words:
        key, is_joined, joined = word.partition("=")
        value = joined if is_joined else next(words, None)
        if value is None:
            raise Invalid(f"{key}: has no value; write KEY VALUE, or use `lnnode config unset {key}`")
        if key in values:
            raise Invalid(f"{key}: is given twice; separate a list's entries by commas")
        values[key] = value
    _report(node.setconfig(values=values))


def unset(
    node: CommandClient,
    keys: Annotated[list[str], typer.Argument(metavar="KEY...", help="Such as fees.ppm.")],
) -> None:
    """Return settings to their defaults."""
    _report(node.setconfig(unset=keys))


def edit(node: CommandClient) -> None:
    """Change settings in $VISUAL or $EDITOR. If the result is refused, the edited file is kept."""
    seen = node.getconfig()
    before: Values = seen["values"]
    with edited(EDIT_HEADER.format(version=seen["version"]) + _as_yaml(before), ".yaml") as text:
        written = scope.flattened(parse_mapping(text, "the edited settings", "alias: mynode"))
        if not written:
            raise Invalid(
                "the edited settings are empty; `lnnode config unset` returns keys to their defaults"
            )
        is_empty_section = {key.rpartition(".")[0] for key in before}.__contains__
        changed = {
            key: scope.parsed(key, value)
            for key, value in written.items()
            if (key not in before or value != before[key]) and not (value is None and is_empty_section(key))
        }
        removed = [key for key in before if key not in written and before[key] != scope.DEFAULTS.get(key)]
        if changed or removed:
            _report(node.setconfig(values=changed, unset=removed, if_version=seen["version"]))
        else:
            typer.echo("nothing was changed")


def history(node: CommandClient, as_json: AsJson = False) -> None:
    """List the last changes of the settings, newest first."""
    changes = node.getconfig()["history"][::-1]
    if as_json:
        print_json(changes)
        return
    rows = (
        (
            str(each["version"]),
            f"{dt.datetime.fromtimestamp(each['at_s'], dt.UTC):%Y-%m-%d %H:%M}",
            each["source"],
            key,
            json.dumps(value),
        )
        for each in changes
        for key, value in each["values"].items()
    )
    print_table(("version", "time (UTC)", "by", "key", "value"), rows, "no changes")


def _as_yaml(values: Values) -> str:
    return yaml.safe_dump(scope.nested(values), sort_keys=False, allow_unicode=True, width=1_000)


def _report(answer: ChangedSettings) -> None:
    for key, value in answer["values"].items():
        typer.echo(printable(f"{key}: {json.dumps(value, ensure_ascii=False)}"))
    typer.echo(f"stored as version {answer['version']}")
    _say_pending(answer["pending"])
    for name in answer["unchecked"]:
        typer.echo(f"not checked on {printable(name)}, which is down", err=True)


def _say_pending(keys: list[str]) -> None:
    if keys:
        typer.echo(f"in force once the leader restarts or a standby takes over: {', '.join(keys)}", err=True)


for _name, _command in (
    ("get", get),
    ("set", set_values),
    ("unset", unset),
    ("edit", edit),
    ("history", history),
):
    # A negative number is a value to refuse with its reason, not an unknown option.
    app.command(_name, context_settings={"ignore_unknown_options": _name == "set"})(
        with_node_options(_command)
    )
