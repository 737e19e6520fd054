"""The table of waits is complete in itself, and the commands that the node's messages advise exist."""

import ast
import re
from pathlib import Path

import pytest
import typer.main

import node.cli
from node.backend import waits
from node.backend.api import wait_alarms
from node.channel.updates import awaited_responses
from node.waits import channel_waits, waiting
from node.waits.wait_table import WaitKind, WaitLimit

NODE = Path(node.cli.__file__).parent


def test_every_wait_has_code_that_detects_it():
    paths = [Path(module.__file__) for module in (channel_waits, waiting, wait_alarms)]
    sources = "".join(path.read_text() for path in (*Path(waits.__file__).parent.glob("*.py"), *paths))
    named = {
        *re.findall(r"WaitKind\.([A-Z_]+)", sources),
        *(str(each).upper() for each in awaited_responses.__code__.co_consts),
    }
    assert [wait.name for wait in WaitKind if wait.name not in named] == []


@pytest.mark.parametrize(
    "wait", [each for each in WaitKind if each.row.reconnects], ids=lambda wait: wait.label
)
def test_a_peer_is_reconnected_twice_before_the_operator_is_told_that_it_did_not_help(wait):
    assert wait.row.alarm.s > 3 * wait.deadline.s


@pytest.mark.parametrize(
    ("limit", "text"),
    [
        (WaitLimit(90), "90 s"),
        (WaitLimit(900), "15 min"),
        (WaitLimit(14 * 86_400), "14 days"),
        (WaitLimit(blocks=1), "1 block"),
    ],
)
def test_limits_are_formatted_as_text(limit, text):
    assert str(limit) == text


def advised_commands() -> set[str]:
    texts = [wait.row.remedy for wait in WaitKind]
    for path in NODE.rglob("*.py"):
        if "`lnnode " in (source := path.read_text()):
            constants = (each for each in ast.walk(ast.parse(source)) if isinstance(each, ast.Constant))
            texts += [each.value for each in constants if isinstance(each.value, str)]
    return {found for text in texts for found in re.findall(r"`lnnode ([a-z][^`\n]*)", text)}


def test_every_advised_command_and_option_exists():
    program, unknown = typer.main.get_command(node.cli.app), []
    for line in sorted(advised_commands()):
        command, words = program, line.split()
        while words and words[0] in getattr(command, "commands", {}):
            command = command.commands[words.pop(0)]
        flags = {"--help", *(flag for each in command.params for flag in (*each.opts, *each.secondary_opts))}
        if command is program or any(word not in flags for word in words if word.startswith("--")):
            unknown.append(line)
    assert unknown == []
