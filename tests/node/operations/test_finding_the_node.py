"""Which node a command asks, and how a mistake on the command line ends."""

import json

import pytest
from typer.testing import CliRunner

from node.cli import app
from node.errors import Invalid
from node.inputs.console import reporting
from node.runtime.http.api_client import ApiAccess, BackendUnreachable, api_in, call


@pytest.fixture(params=["backend", "standalone"])
def file(request, tmp_path):
    backend = {"data_dir": str(tmp_path / "filed"), "bitcoind": {"user": "u"}}
    path = tmp_path / "node.yaml"
    path.write_text(json.dumps(backend if request.param == "backend" else {"backend": backend}))
    return path


def asked(file, *words):
    """The refusal names the socket at which nobody answered."""
    environment = {"LNNODE_API": f"unix:{file.parent}/environment.sock"}
    error = CliRunner().invoke(app, list(map(str, words)), env=environment).exception
    assert isinstance(error, BackendUnreachable), error
    return str(error)


def test_an_option_beats_the_environment(file):
    assert "environment.sock" in asked(file, "info")
    assert "filed/api.sock" in asked(file, "info", "--config", file)
    assert "typed.sock" in asked(file, "info", "--config", file, "--api", f"unix:{file.parent}/typed.sock")


def test_the_environment_gives_only_a_password_that_the_file_lacks(tmp_path):
    path, environment = tmp_path / "node.yaml", {"LNNODE_API_PASSWORD": "outside"}
    for line, password in (("", "outside"), ("api_password: inside", "inside")):
        path.write_text(f"bitcoind: {{user: u}}\n{line}")
        assert api_in(path, environment).password == password


def test_what_a_socket_cannot_take_is_refused(tmp_path):
    address = f"unix:{tmp_path}/api.sock"
    with pytest.raises(BackendUnreachable):
        call(ApiAccess(address), "getinfo", answer_s=float("inf"))
    for api, says in (
        (ApiAccess(address, "\udcff"), "password: is not UTF-8"),
        (ApiAccess(address + "x" * 99), "107 bytes"),
    ):
        with pytest.raises(Invalid, match=says):
            call(api, "getinfo")


def test_a_wrong_path_ends_with_one_line(tmp_path, capsys):
    with pytest.raises(SystemExit, match="2"), reporting("lnnode"):
        (tmp_path / "no" / "such").mkdir()
    assert capsys.readouterr().err.endswith("no/such: No such file or directory; check the path\n")
