"""The `--help` of all our programs: commands in sections, and a word for each option's value instead of its type.

A program passes `HelpGroup` as the `cls` of its Typer, or `HelpCommand` as that of its only command.
"""

import inspect
import re
from collections.abc import Iterator, Mapping, Sequence
from enum import Enum
from functools import partial
from typing import Any, ClassVar

from typer.core import TyperCommand, TyperGroup

# An option without a metavar is followed by the last word of its name, or by the placeholder that lists that word.
PLACEHOLDERS = {
    "ADDRESS": (
        "alertmanager", "announce", "api", "balancer", "bind", "control", "listen", "metrics", "monitoring",
        "operators", "socks", "through", "zmq",
    ),
    "DATE": ("since", "until"),
    "DIR": ("datadir", "directory", "report", "root"),
    "FILE": ("authority", "cert", "config", "cookie", "macaroon", "picture"),
    "HEIGHT": ("birthday",),
    "N": (
        "channels", "connections", "count", "first", "frontends", "jobs", "max", "nodes", "peers", "quantity",
        "repeat", "rounds", "runs", "seeds",
    ),
    "PASSWORD": ("rpcpassword",),
    "PATH": ("backup", "graph", "out", "program", "restore"),
    "RATE": ("feerate", "vbyte"),
    "SECONDS": ("s",),
    "TEXT": ("for",),
    "TIME": ("after", "every", "expiry", "last", "over", "timeout", "ttl", "wait"),
    "URL": ("database",),
    "USER": ("rpcuser",),
    "VALUE": ("add", "from", "kill", "remove", "set"),
}  # fmt: skip
MAX_NAME_WIDTH = 30  # a longer name wraps, so that the descriptions keep their room

Row = tuple[str, str]  # a name and its description


class HelpCommand(TyperCommand):
    def format_help(self, ctx: Any, formatter: Any) -> None:
        _print_help(self, ctx, formatter)


class HelpGroup(TyperGroup):
    """Also formats the help of every command below it."""

    # In order, each with the commands that it begins with. Any other command goes by its `rich_help_panel`.
    sections: ClassVar[Mapping[str, Sequence[str]]] = {}

    def __init__(self, **settings: Any) -> None:
        super().__init__(**settings)
        for command in _with_subcommands(self):
            command.format_help = partial(_print_help, command)


def _with_subcommands(command: Any) -> Iterator[Any]:
    yield command
    for subcommand in getattr(command, "commands", {}).values():
        yield from _with_subcommands(subcommand)


def _print_help(command: Any, context: Any, _formatter: Any) -> None:
    from rich.console import Console  # noqa: PLC0415 - a frontend starts sooner without
    from rich.padding import Padding  # noqa: PLC0415 - likewise
    from rich.table import Column, Table  # noqa: PLC0415 - likewise

    console = Console(markup=False, emoji=False, highlight=False)
    console.print(f"Usage: {context.command_path} {' '.join(_usage(command))}", style="bold")
    for paragraph in _paragraphs(command.help):
        console.print(f"\n{paragraph}")
    sections = {**_command_sections(command), **_parameter_sections(command.get_params(context))}
    name_width = min(MAX_NAME_WIDTH, max(len(name) for rows in sections.values() for name, _ in rows))
    for title, rows in sections.items():
        names = Column(style="cyan", width=name_width, overflow="fold")
        table = Table.grid(names, Column(overflow="fold"), padding=(0, 2))
        for row in rows:
            table.add_row(*row)
        console.print(f"\n{title}:", style="bold")
        console.print(Padding.indent(table, 2))


def _usage(command: Any) -> Iterator[str]:
    yield "[OPTIONS]"
    for parameter in command.params:
        if parameter.param_type_name == "argument":
            name = _argument_name(parameter)
            yield name if parameter.required or name.startswith("[") else f"[{name}]"
    if isinstance(command, TyperGroup):
        yield "[COMMAND]" if command.invoke_without_command else "COMMAND"


def _argument_name(argument: Any) -> str:
    return str(argument.metavar or argument.name.upper() + ("" if argument.nargs == 1 else "..."))


def _paragraphs(text: str | None) -> list[str]:
    return [" ".join(paragraph.split()) for paragraph in inspect.cleandoc(text or "").split("\n\n")]


def _command_sections(group: Any) -> dict[str, list[Row]]:
    commands = {
        name: command for name, command in getattr(group, "commands", {}).items() if not command.hidden
    }
    declared = getattr(group, "sections", {})
    titles = {name: title for title, names in declared.items() for name in names if name in commands}
    for name, command in commands.items():
        titles.setdefault(name, _panel(command) or ("Other commands" if declared else "Commands"))
    sections: dict[str, list[Row]] = {title: [] for title in declared}
    for name, title in titles.items():
        first_sentence = re.split(r"(?<=\.) ", _paragraphs(commands[name].help)[0])[0]
        sections.setdefault(title, []).append((name, first_sentence))
    return {title: rows for title, rows in sections.items() if rows}


def _parameter_sections(parameters: Sequence[Any]) -> dict[str, list[Row]]:
    sections: dict[str, list[Row]] = {"Arguments": [], "Options": []}
    for parameter in parameters:
        if parameter.hidden:
            continue
        if parameter.param_type_name == "argument":
            title, name = "Arguments", _argument_name(parameter)
        else:
            title, name = "Options", option_usage(parameter)
        sections.setdefault(_panel(parameter) or title, []).append((name, _description(parameter)))
    return {title: rows for title, rows in sections.items() if rows}


def _panel(item: Any) -> str:
    return item.rich_help_panel if isinstance(item.rich_help_panel, str) else ""


def option_usage(option: Any) -> str:
    """An option as it is typed, such as `--api-port PORT`."""
    flags = ", ".join((*option.opts, *option.secondary_opts))
    if option.is_flag or option.count:
        return flags
    return f"{flags} {option.metavar or _choices(option) or _placeholder(max(option.opts, key=len))}"


def _choices(option: Any) -> str:
    value_type = getattr(option, "type_descriptor", None) or option.type  # the second in older Typers
    choices = getattr(value_type, "choices", None) or ()
    return "|".join(map(_as_typed, choices))


def _placeholder(flag: str) -> str:
    word = flag.rpartition("-")[2]
    return next((placeholder for placeholder, words in PLACEHOLDERS.items() if word in words), word.upper())


def _description(parameter: Any) -> str:
    notes = []
    default = parameter.show_default if isinstance(parameter.show_default, str) else parameter.default
    if parameter.required and parameter.param_type_name == "option":
        notes.append("Required.")
    elif default is True and parameter.secondary_opts:
        notes.append(f"Default: {parameter.opts[0]}.")
    elif parameter.show_default and default is not False and default not in (None, "", (), []):
        notes.append(f"Default: {_as_typed(default)}.")
    if parameter.envvar:
        notes.append(f"Environment: {_as_typed(parameter.envvar)}.")
    return " ".join((*_paragraphs(parameter.help), *notes)).strip()


def _as_typed(value: object) -> str:
    if isinstance(value, list | tuple):
        return ", ".join(map(_as_typed, value))
    if isinstance(value, float):
        return str(value).removesuffix(".0")
    return str(value.value if isinstance(value, Enum) else value)
