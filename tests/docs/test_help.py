"""The `--help` of every command of every program."""

import re

import pytest
import typer.main
from typer.testing import CliRunner

import lndapi.cli
import lnsim.commands.bench.command
import lnsim.commands.cli
import node.cli
import tor.cli

PROGRAMS = {
    "lnnode": node.cli,
    "lnsim": lnsim.commands.cli,
    "lnsim bench": lnsim.commands.bench.command,
    "lntor": tor.cli,
    "lnd-api": lndapi.cli,
}


def help_of(program, *words):
    result = CliRunner().invoke(
        PROGRAMS[program].app, [*words, "--help"], prog_name=program, env={"COLUMNS": "200"}
    )
    assert result.exit_code == 0, result.output
    return re.sub(r"\x1b\[[\d;]*m", "", result.output)


def commands_within(command):
    yield command
    for subcommand in getattr(command, "commands", {}).values():
        yield from commands_within(subcommand)


@pytest.mark.parametrize("program", PROGRAMS)
def test_help_names_every_option_and_command_and_no_python_type(program, capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "200")
    for command in commands_within(typer.main.get_command(PROGRAMS[program].app)):
        typer.Context(command, info_name=command.name).get_help()
        text = capsys.readouterr().out
        options = [option for option in command.params if option.param_type_name == "option"]
        names = [flag for option in options if not option.hidden for flag in option.opts]
        names += [name for name, below in getattr(command, "commands", {}).items() if not below.hidden]
        assert "Usage:" in text
        assert [name for name in names if name not in text] == [], command.name
        assert re.findall(r"<(?:bool|str|int|float|path|list)\b.*", text) == [], command.name


def test_lnnode_begins_with_the_ten_commands_of_the_first_day():
    first_section = help_of("lnnode").split("\n\n")[2]
    assert first_section.startswith("Start here:")
    assert re.findall(r"(?m)^  (\S+)", first_section) == [
        *("init", "info", "address", "wallet", "open", "channels", "invoice", "pay", "close", "doctor")
    ]


def test_an_option_shows_its_value_its_default_and_its_variable():
    text = help_of("lnnode", "pay")
    assert text.startswith("Usage: lnnode pay [OPTIONS] INVOICE\n")
    assert re.search(r"--timeout-s SECONDS .* Default: 60\.\s", text)
    assert re.search(r"--password PASSWORD .* Environment: LNNODE_API_PASSWORD\.", text)
    assert re.search(r"--yes, -y  +Do not ask", text)
    assert "--wallet builtin|bitcoind" in help_of("lnsim", "explore")
