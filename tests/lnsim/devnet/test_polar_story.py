"""A developer's days with a network from Polar that has a real LND and a real Core Lightning."""

import json
import secrets
import subprocess
from contextlib import closing

import pytest
from kept_network import LNSIM, Application, Network, polar_export

from lnsim import Refused
from lnsim.peers.foreign.driver import find
from lnsim.testing import Cluster

pytestmark = [
    pytest.mark.neighbours,
    pytest.mark.timeout(900),
    pytest.mark.skipif(not (find("lnd") and find("lightningd")), reason="needs lnd and lightningd in PATH"),
]

NODES = {"alice": "LND", "bob": "c-lightning", "carol": "LND"}
CHANNELS = [("carol", "alice", 2_000_000, 700_000), ("bob", "carol", 1_500_000, 600_000)]


def sells(network: Network, shop: Application) -> None:
    """Each of the three is paid an invoice that the application has made through that node's own API."""
    assert (network.path / ".env").read_text() == shop.text
    at_lnd = shop.lnd("ALICE", "/v1/invoices", value="1000")["payment_request"]
    at_cln = shop.cln("BOB", "invoice", amount_msat=2_000_000, label=secrets.token_hex(), description="tea")
    assert shop.node("HUB").pay(at_lnd).settled
    assert shop.node("HUB").pay(at_cln["bolt11"]).settled
    for payer in ("alice", "bob"):
        network.net(f"pay {payer} {shop.lnd('HUB', '/v1/invoices', value='500')['payment_request']}")


def balances(network: Network) -> dict[str, list[int]]:
    return {name: channel["balances_msat"] for name, channel in network.channels().items()}


def test_an_application_keeps_its_settings_through_a_restore_and_a_kill(tmp_path_factory):
    place = tmp_path_factory.mktemp("polar")  # short, for Core Lightning's socket
    with closing(Network(place / "net")) as network:
        network.up(polar_export(place / "shop.polar.zip", NODES, CHANNELS), "--node", "carol")
        runs = {node["name"]: node["implementation"] for node in network.status()["nodes"]}
        assert runs == {"hub": "ours", "alice": "lnd", "bob": "cln"}
        assert "macaroon" in network.details["peers"]["alice"]["lnd"]
        shop = Application(network.path / ".env")
        sells(network, shop)
        network.net("pay alice bob 3k")
        sells(network, shop)

        network.net("snapshot save paid")
        saved = balances(network)
        sells(network, shop)

        network.net("close hub alice --force")
        assert shop.lnd("ALICE", "/v1/channels")["channels"] == []
        assert (
            shop.node("HUB")
            .pay(shop.cln("BOB", "invoice", amount_msat=9_000, label="closed", description="")["bolt11"])
            .settled
        )

        network.net("snapshot restore paid")
        assert balances(network) == saved
        assert shop.cln("BOB", "listinvoices", label="closed")["invoices"] == []
        sells(network, shop)

        invoices = len(shop.lnd("ALICE", "/v1/invoices")["invoices"])
        network.kill(everything=True)
        network.up()
        assert len(shop.lnd("ALICE", "/v1/invoices")["invoices"]) == invoices
        sells(network, shop)
        network.net("pay bob alice 3k")

        for name, line, field in (
            ("alice", "lncli getinfo", "identity_pubkey"),
            ("bob", "lightning-cli getinfo", "id"),
        ):
            printed = subprocess.check_output(
                [LNSIM, "net", "shell", name, "-c", line, "--dir", network.path]
            )
            assert json.loads(printed)[field] == shop.env[f"{name.upper()}_NODE_ID"]
            network.net(f"kill {name}")
            network.net(f"start {name}")
        sells(network, shop)

        with (
            pytest.raises(Refused, match="lnsim net down"),
            Cluster(snapshot=network.path / "snapshots/paid"),
        ):
            pass
        network.net("down")
        with Cluster(snapshot=network.path / "snapshots/paid") as cluster:
            assert cluster.peer("alice").pay(cluster.peer("bob").invoice(5_000).bolt11).settled
