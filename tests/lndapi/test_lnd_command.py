"""The command `lnd-api` before there is a node: what is wrong with its host or its file is said at once."""

import sys

import pytest

from lndapi.cli import run
from node.config.model import LogConfig
from node.errors import Refused
from node.runtime import logs


def test_a_missing_extra_is_reported_without_a_running_node(tmp_path, monkeypatch):
    """Only once there was a node did it say so: the operator had left by then."""
    monkeypatch.delitem(sys.modules, "lndapi.rpc", raising=False)
    monkeypatch.setitem(sys.modules, "grpc", None)
    config = tmp_path / "lnd-api.yaml"
    config.write_text(f"api: unix:{tmp_path}/nobody\ndirectory: {tmp_path}/lnd\n")
    with logs.for_a_while(LogConfig()), pytest.raises(Refused, match=r"pip install 'lnsim\[lnd\]'"):
        run(config)
    assert not (tmp_path / "lnd").exists()
