"""Today's commands and standby beside a leader of the previous release."""

import json
import re
import subprocess

import pytest
import typer
from backend_pair import Pair, started
from installed_host import lnnode
from program import PROJECT, lnnode_of
from typer.testing import CliRunner
from waiting import block_until

from node.cli import app
from node.errors import ErrorCode, Refused
from node.runtime.release import release

pytestmark = pytest.mark.e2e

PREVIOUS = ("c5f06c70", "0.3.0")
# They take no argument, and would change the node or this host, or wait.
NOT_TRIED = {
    "config rollback",
    "config migrate",
    "stop",
    "upgrade",
    "config edit",
    "certs rotate-ca",
    "certs renew",
    "migrate-wallet",
    "rescan",
}


@pytest.fixture(scope="module")
def pair(tmp_path_factory, postgres):
    with started(tmp_path_factory, postgres, lnnode_of(*PREVIOUS, tmp_path_factory.mktemp("old"))) as made:
        yield made


@pytest.fixture
def previous_commands(pair) -> list[str]:
    """By the reference page of that release."""
    page = subprocess.check_output(
        ["git", "show", f"{PREVIOUS[0]}:docs/reference/cli.md"], cwd=PROJECT, text=True
    )
    found = re.findall(r"^#+ `?lnnode ([a-z -]+)`?$", page, re.MULTILINE)
    assert "info" in found
    return found


def asking_commands(group=None, path=()):
    """Those that ask a node, and need no argument."""
    for name, command in (group or typer.main.get_command(app)).commands.items():
        if hasattr(command, "commands"):
            yield from asking_commands(command, (*path, name))
        elif "api" in [each.name for each in command.params] and not any(
            each.required for each in command.params
        ):
            yield " ".join((*path, name))


def checked(place) -> dict:
    return json.loads(lnnode("upgrade", "--check", "--json", "--config", place.config))


def test_every_command_works_or_says_that_the_backend_is_older(pair: Pair, previous_commands):
    names = [*(each for each in asking_commands() if each not in NOT_TRIED), "invoice 1000", "address"]
    results = {
        name: CliRunner().invoke(app, [*name.split(), "--config", str(pair.leader.config)]) for name in names
    }
    failed = {
        name: each.exception
        for name, each in results.items()
        if not isinstance(each.exception, SystemExit | None)
    }
    assert all(isinstance(each, Refused) for each in failed.values()), failed
    older = {name for name, each in failed.items() if each.error_code is ErrorCode.UNKNOWN_CALL}
    assert all("lnnode upgrade --check" in str(failed[name]) for name in older)
    assert "config get" in older
    assert not older & set(previous_commands), "these worked with that backend before"
    assert not [each for each in failed.values() if "it takes:" in str(each)], "an argument that it lacks"
    said = (
        CliRunner()
        .invoke(app, ["doctor", str(pair.leader.config), "--cluster"], catch_exceptions=False)
        .output
    )
    assert f"the backend that runs is {PREVIOUS[1]}" in said


def test_the_check_names_what_is_left_until_the_standby_has_taken_over(pair: Pair):
    block_until(lambda: checked(pair.leader)["left"] == ["one"])
    found = [(each["name"], each["role"], each["version"]) for each in checked(pair.leader)["members"]]
    assert found == [("two", "standby", release()), ("one", "leader", PREVIOUS[1])]
    assert "next: one" in lnnode("upgrade", "--check", "--config", pair.leader.config)
    assert "takes no forwarded calls" in checked(pair.standby)["unseen"]

    pair.processes[pair.leader].terminate()
    assert pair.processes.pop(pair.leader).wait() == 0
    assert pair.client(pair.standby).call("getinfo")["alias"] == "first"
    pair.rejoin()
    block_until(lambda: "nothing is left" in pair.on_standby("upgrade", "--check"))
