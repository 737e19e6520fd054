"""`lnnode config`: the node's settings, which are stored in its database."""

import datetime as dt
import json
import sys
from contextlib import suppress
from typing import Annotated

import msgspec
import typer
import yaml

from node.access.command_client import CommandClient
from node.access.settings_access import SettingsAccess
from node.config import changes, scope
from node.config.scope import Values
from node.config.stored import SettingsHistoryEntry
from node.config.unusual_values import warnings_for
from node.errors import Invalid, Refused
from node.inputs.text import printable
from node.inputs.yaml_files import parse_mapping
from node.operations import settings_file
from node.operations.daily import AsJson, Yes, print_json, print_table
from node.operations.node_options import with_node_options
from node.runtime.editor import edited
from node.schema.status import ChangedSettings

EDIT_HEADER = (
    "# The node's settings, version {version}. A line that you remove returns to its default.\n"
    "# `lnnode check-config backend --defaults` describes each.\n"
)

Force = Annotated[
    bool,
    typer.Option("--force", help="Override the objection of a backend that is down, or whose bitcoind is."),
]

app = typer.Typer(no_args_is_help=True, help="Show and change the node's settings, for all backends at once.")


def get(
    node: CommandClient,
    key: Annotated[str, typer.Argument(help="A key such as fees.ppm, or a section. Default: all.")] = "",
    as_json: AsJson = False,
) -> None:
    """Show the node's settings."""
    seen = SettingsAccess(node).stored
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
    yes: Yes = False,
    force: Force = False,
) -> None:
    """Change settings, all or none. Every backend checks them first. It also works while no backend runs."""
    values, words = {}, iter(pairs)
    for word in words:
        key, is_joined, joined = word.partition("=")
        value = joined if is_joined else next(words, None)
        if value is None:
            raise Invalid(f"{key}: has no value; write KEY VALUE, or use `lnnode config unset {key}`")
        if key in values:
            raise Invalid(f"{key}: is given twice; separate a list's entries by commas")
        values[key] = value
    access = SettingsAccess(node)
    _confirm(values, yes=yes)
    _report(access, access.change(values, force=force))


def unset(
    node: CommandClient,
    keys: Annotated[list[str], typer.Argument(metavar="KEY...", help="Such as fees.ppm.")],
    force: Force = False,
) -> None:
    """Return settings to their defaults."""
    access = SettingsAccess(node)
    _report(access, access.change(unset=keys, force=force))


def edit(node: CommandClient, yes: Yes = False, force: Force = False) -> None:
    """Change settings in $VISUAL or $EDITOR. If the result is refused, the edited file is kept."""
    access = SettingsAccess(node)
    seen = access.stored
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
            _confirm(changed, yes=yes)
            _report(access, access.change(changed, removed, if_version=seen["version"], force=force))
        else:
            typer.echo("nothing was changed")


def history(node: CommandClient, as_json: AsJson = False) -> None:
    """List the last changes of the settings, newest first, with the old values and the authors."""
    entries = SettingsAccess(node).stored["history"][::-1]
    if as_json:
        print_json(entries)
        return
    rows = (
        (
            str(entry["version"]),
            f"{dt.datetime.fromtimestamp(entry['at_s'], dt.UTC):%Y-%m-%d %H:%M}",
            entry["source"],
            key,
            json.dumps(value),
            json.dumps(entry["previous"][key]) if key in entry.get("previous", ()) else "?",
            printable(entry.get("author") or "?"),
        )
        for entry in entries
        for key, value in entry["values"].items()
    )
    columns = ("version", "time (UTC)", "by", "key", "value", "was", "author")
    print_table(columns, rows, "no changes", aside=("author",))


def rollback(
    node: CommandClient,
    version: Annotated[
        int | None,
        typer.Argument(help="From `lnnode config history`. Default: the one before the last change."),
    ] = None,
    yes: Yes = False,
    force: Force = False,
) -> None:
    """Return the settings to an earlier version. That is a change like any other, with a new version."""
    access = SettingsAccess(node)
    newest = access.stored["version"]
    version = newest - 1 if version is None else version
    entries = msgspec.convert(access.stored["history"], list[SettingsHistoryEntry])
    if access.has_rollback:
        _confirm(changes.undone(entries, newest, version), yes=yes)
    _report(access, access.change(if_version=newest, to_version=version, force=force))


def migrate(node: CommandClient) -> None:
    """Move the node's settings out of this backend's file, into the database alone. No value changes."""
    access = SettingsAccess(node)
    if access.host is None:
        raise Refused("this host has no file of that backend; run this on its host, or name it with --config")
    path, config = access.host
    in_file, stored = settings_file.node_keys(path) if path else [], access.stored["values"]
    in_environment = [key for key in scope.named_in(config) if key not in in_file]
    keys = [key for key in (*in_file, *in_environment) if key in stored]
    if not keys:
        typer.echo(f"{path or 'the environment'} holds none of the node's settings")
        return
    # A line can be removed without effect once a command has set its key.
    access.change({key: stored[key] for key in keys}, if_version=access.stored["version"])
    for key, own in scope.values_of(config, tuple(keys)).items():
        note = (
            ""
            if own == stored[key]
            else f" (this host had {json.dumps(own)}; `lnnode config set` changes it)"
        )
        typer.echo(printable(f"{key}: {json.dumps(stored[key], ensure_ascii=False)}{note}"))
    if path and in_file:
        typer.echo(f"removed from {path}, whose former text is in {settings_file.rewrite(path)}")
    if in_environment:
        typer.echo(
            f"remove the LNNODE_ variables of {', '.join(in_environment)} yourself; that changes nothing now"
        )


def _confirm(values: Values, *, yes: bool) -> None:
    """Only at a terminal: a script gets the same warnings with the result."""
    if yes or not sys.stdin.isatty():
        return
    parsed = {}
    for key, value in values.items():
        with suppress(Invalid):  # the node says what is wrong
            parsed[key] = scope.parsed(key, value)
    if warnings := warnings_for(parsed):
        typer.echo("\n".join(warnings))
        if not typer.confirm("Store it all the same?"):
            raise Refused("nothing was changed")


def _as_yaml(values: Values) -> str:
    return yaml.safe_dump(scope.nested(values), sort_keys=False, allow_unicode=True, width=1_000)


def _report(access: SettingsAccess, answer: ChangedSettings) -> None:
    for key, value in answer["values"].items():
        typer.echo(printable(f"{key}: {json.dumps(value, ensure_ascii=False)}"))
    typer.echo(f"stored as version {answer['version']}")
    if access.is_offline:
        typer.echo("no backend answers, so it is in force from the next start", err=True)
    _say_pending(answer["pending"])
    for warning in answer.get("warnings", ()):
        typer.echo(f"warning: {printable(warning)}", err=True)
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
    ("rollback", rollback),
    ("migrate", migrate),
):
    # A negative number is a value to refuse with its reason, not an unknown option.
    app.command(_name, context_settings={"ignore_unknown_options": _name == "set"})(
        with_node_options(_command)
    )
