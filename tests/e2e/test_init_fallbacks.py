"""`lnnode init` with a second bitcoind, and what the commands of the running node then show."""

import pytest
import yaml
from installed_host import BIN, Place, lnnode, running, start

from node.errors import Refused

pytestmark = pytest.mark.e2e


def bitcoind(password):
    """With the genesis block alone, on which any two agree."""
    options = ("--blocks", "0", "--disablewallet", "--rpcuser", "rpc", "--rpcpassword", password)
    return running(BIN / "lnsim", "chain", *options, ready="rpc_url")


def test_init_checks_a_fallback_and_finds_its_zmq_endpoint(tmp_path):
    place = Place(tmp_path / "n", tmp_path)
    with bitcoind("one") as first, bitcoind("two") as second:
        flags = (
            *(
                "--frontends",
                0,
                "--bitcoind-url",
                first["rpc_url"],
                "--bitcoind-user",
                "rpc",
                "--bitcoind-password",
                "one",
            ),
            *("--fallback-url", second["rpc_url"], "--fallback-user", "rpc"),
        )
        with pytest.raises(Refused, match="refuses our credentials"):
            place.init(*flags, "--fallback-password", "one")
        assert not place.directory.exists()
        printed = place.init(*flags, "--fallback-password", "two")
        written = {"url": second["rpc_url"], "user": "rpc", "password": "two"}
        (fallback,) = yaml.safe_load(place.config.read_text())["bitcoind"]["fallbacks"]
        assert fallback == written | {"zmq": fallback["zmq"]}
        assert fallback["zmq"] in (second["zmq"], second["zmq_tx"])
        with start(printed, "backend"):
            for command in ("info", "cluster"):
                shown = lnnode(command, "--config", place.config)
                assert second["rpc_url"] in shown
                assert "synced, in use" in shown
            assert "table inet" in lnnode("render", "nftables", "--config", place.config)
        with pytest.raises(Refused, match=r"exists with another bitcoind\.fallbacks"):
            place.init("--fallback-url", "http://127.0.0.1:1")
