"""`lnnode config` against a real process, and without one."""

import pytest
import yaml
from installed_host import BIN, Terminal, lnnode, running
from ports import free_port

from node.client import Client
from node.errors import ErrorCode, Refused
from node.rpc.errors import ApiError

pytestmark = pytest.mark.e2e

FILE = """\
# mine
alias: filed
data_dir: {directory}
fees:
  ppm: 5
# the API
api: 127.0.0.1:{port}
api_password: all
bitcoind: {{url: "http://127.0.0.1:{rpc_port}", user: rpc, password: secret}}
"""


@pytest.fixture(scope="module")
def config(tmp_path_factory):
    directory, rpc_port = tmp_path_factory.mktemp("c"), free_port()
    path = directory / "backend.yaml"
    path.write_text(FILE.format(directory=directory / "n", port=free_port(), rpc_port=rpc_port))
    argv = ["--datadir", directory / "chain", "--rpc-port", rpc_port, "--zmq-port", free_port()]
    argv += ["--rpcuser", "rpc", "--rpcpassword", "secret"]
    with running(BIN / "lnsim", "chain", *map(str, argv), ready="rpc_url"):
        yield path


def backend(config):
    return running(BIN / "lnnode", "backend", config, ready='"ready": "backend"')


def test_a_new_node_takes_a_program_only_over_its_local_socket(config):
    with backend(config):
        remote = Client(yaml.safe_load(config.read_text())["api"], "all")
        for values in ({"channel_backup.command": "true"}, {"programs_need_local_socket": False}):
            with pytest.raises(ApiError, match="only over the local socket") as caught:
                remote.call("setconfig", values=values)
            assert caught.value.code == ErrorCode.FORBIDDEN
        version = remote.call("setconfig", values={"color": "000000"})["version"]
        lnnode("config", "set", "channel_backup.command", "true", "--config", config)
        with pytest.raises(ApiError, match="only over the local socket"):
            remote.call("setconfig", to_version=version)
        assert remote.call("getconfig")["history"][-2]["author"] == "127.0.0.1"

        lnnode("config", "set", "programs_need_local_socket", "false", "--config", config)
        remote.call("setconfig", unset=["channel_backup.command"])
        assert "config set programs_need_local_socket true" in lnnode("doctor", config)


def test_settings_are_changed_rolled_back_and_moved_out_of_the_file_while_the_backend_is_down(config):
    if not (config.parent / "n").exists():
        with backend(config):
            pass
    flags = ("--config", config)
    said = lnnode("config", "set", "limits.connections", 1, "fees.ppm", 9, *flags)
    assert "warning: limits.connections: 1 is far from the default" in said, "a script is not asked"
    lnnode("config", "rollback", *flags)
    assert "config rollback" in lnnode("config", "history", *flags)
    with Terminal("config", "set", "limits.connections", 1, *flags) as terminal:
        terminal.answer(r"all the same\? \[y/N\]: ", "n")
    assert terminal.status == 2
    with pytest.raises(Refused, match="use 0 to"):
        lnnode("config", "rollback", 99, *flags)

    lnnode("config", "migrate", *flags)
    assert config.read_text().startswith(f"# mine\ndata_dir: {config.parent / 'n'}\n# the API\n")
    with backend(config):
        values = Client(yaml.safe_load(config.read_text())["api"], "all").call("getconfig")["values"]
    assert (values["alias"], values["fees.ppm"], values["limits.connections"]) == ("filed", 5, 50_000)
