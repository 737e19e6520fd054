"""Commands find the configuration that `lnnode init` wrote."""

import pytest
from typer.testing import CliRunner

from node.cli import app
from node.config import default_files


@pytest.fixture
def etc(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(default_files, "SYSTEM_DIRECTORY", tmp_path / "etc")
    for name in ("etc", ".lnnode"):
        (tmp_path / name).mkdir()
    (tmp_path / "etc" / "backend.yaml").write_text(f"{{data_dir: {tmp_path}/system, bitcoind: {{user: a}}}}")
    return tmp_path / "etc"


def said(*argv: str, **environment: str) -> str:
    result = CliRunner().invoke(app, argv, env=environment)
    return f"{result.output}{result.exception}"


def test_a_command_asks_the_node_of_this_host(etc, tmp_path):
    assert f"{tmp_path}/system/api.sock" in said("info")
    assert f"{etc}/backend.yaml: good" in said("check-config", "backend")
    assert f"{tmp_path}/system/seed" in said("node-key", str(tmp_path / "key"))


def test_what_named_a_node_before_still_comes_first(etc, tmp_path):
    assert f"{tmp_path}/flag" in said("info", "--api", f"unix:{tmp_path}/flag")
    assert f"{tmp_path}/variable" in said("info", LNNODE_API=f"unix:{tmp_path}/variable")
    assert "the defaults: good" in said("check-config", "backend", LNNODE_BITCOIND__USER="a")
    (tmp_path / ".lnnode" / "api.sock").touch()
    assert ".lnnode/api.sock" in said("info")


def test_a_users_own_node_comes_before_the_systems(etc, tmp_path):
    (tmp_path / ".lnnode" / "backend.yaml").write_text(f"{{data_dir: {tmp_path}/own, bitcoind: {{user: a}}}}")
    assert f"{tmp_path}/own/api.sock" in said("info")


def test_the_doctor_looks_at_every_frontend_and_no_command_guesses_between_two(etc, tmp_path):
    for name in ("a-1", "a-2"):
        (etc / f"frontend-{name}.yaml").write_text(
            f"{{listen: '127.0.0.1:0', backend: 'unix:{tmp_path}/link'}}"
        )
    assert said("doctor", "--kind", "frontend").count("no backend can be reached") == 2
    assert "frontend-a-1.yaml, " in said("check-config", "frontend")
