"""The command line reference, from the programs' own declarations."""

import inspect
from collections.abc import Iterator
from enum import Enum

import typer.main
from markup import page, table

import lndapi.cli
import lnsim.commands.bench.command
import lnsim.commands.cli
import node.cli
import tor.cli
from node.inputs.help_page import option_usage
from node.operations.node_options import OPTIONS

MACHINE_DEFAULTS = {"jobs": "all cores"}


def cli() -> str:
    apps = {
        "lnnode": node.cli.app,
        "lnsim": lnsim.commands.cli.app,
        "lnd-api": lndapi.cli.app,
        "lntor": tor.cli.app,
    }
    programs = {name: typer.main.get_command(app) for name, app in apps.items()}
    programs["lnsim"].commands["bench"] = typer.main.get_command(lnsim.commands.bench.command.app)
    shared = [each for each in programs["lnnode"].commands["info"].params if each.name in OPTIONS]
    return page(
        "Command line",
        "This page lists every command of " + ", ".join(f"[`{name}`](#{name})" for name in programs) + ".",
        "## Connection options",
        "Commands that show `[CONNECTION]` call a running backend, and find it with these options.",
        _parameters(shared),
        *(part for name, program in programs.items() for part in _command(name, program)),
    )


def _command(name: str, command) -> Iterator[str]:
    connects = set(OPTIONS) <= {each.name for each in command.params}
    own = [each for each in command.params if not each.hidden and not (connects and each.name in OPTIONS)]
    words = [name, *(_name(each) for each in own if _is_argument(each))]
    words += ["[OPTIONS]"] * any(not _is_argument(each) for each in own) + ["[CONNECTION]"] * connects
    yield f"{'###' if ' ' in name else '##'} {name}"
    yield inspect.cleandoc(command.help)
    if len(words) > 1:
        yield f"`{' '.join(words)}`"
    yield _parameters(own)
    for word, below in getattr(command, "commands", {}).items():
        yield from _command(f"{name} {word}", below)


def _parameters(parameters) -> str:
    rows = ((f"`{_name(each)}`", _default(each), _help(each)) for each in parameters)
    return table(("Argument", "Default", "Description"), rows)


def _is_argument(parameter) -> bool:
    return parameter.param_type_name == "argument"


def _name(parameter) -> str:
    if _is_argument(parameter):
        name = parameter.metavar or parameter.name.upper()
        return name if parameter.required or name.startswith("[") else f"[{name}]"
    return option_usage(parameter)


def _default(parameter) -> str:
    value = MACHINE_DEFAULTS.get(parameter.name, parameter.default)
    if parameter.required or value is None or value is False or value == "":
        return ""
    return f"`{value.value if isinstance(value, Enum) else value}`"


def _help(parameter) -> str:
    assert parameter.help, f"{parameter.opts} has no help text"
    return parameter.help + (f" Environment: `{parameter.envvar}`." if parameter.envvar else "")
