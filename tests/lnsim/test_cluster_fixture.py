"""What a test can ask of `lnsim.testing.Cluster`, and `lnsim up`."""

import json
import signal
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path

import msgspec
import pytest

from lnsim import Refused
from lnsim import client as ln
from lnsim.peers.foreign.driver import find
from lnsim.process.ports import LOOPBACK, ReservedPort
from lnsim.testing import Cluster, ProgramMissing
from node.channel.model import ChannelLifecycle, PeerConnectivity
from node.payment import send

LINE = [("hub", "alice"), ("alice", "bob"), ("bob", "carol")]


@pytest.fixture(scope="module")
def line():
    with Cluster(peers=["alice", "bob", "carol"], channels=LINE, frontends=1, tcp=True) as cluster:
        yield cluster


@pytest.mark.parametrize(
    ("arguments", "says"),
    [
        ({"peers": "alice"}, "peers: 'alice' is a string"),
        ({"peers": ["alice", "alice"]}, "names that differ"),
        ({"peers": {"alice": "ldn"}}, "implementation"),
        ({"channels": [("hub", "dave")]}, "give two of hub, peer1, peer2"),
    ],
)
def test_bad_arguments_name_the_remedy(arguments, says):
    with pytest.raises(Refused, match=says):
        Cluster(**arguments)


def test_a_real_peer_that_is_missing_is_named(monkeypatch):
    monkeypatch.setenv("LND", "no-such-lnd")
    with pytest.raises(ProgramMissing, match="LND=no-such-lnd"), Cluster(peers={"bob": "lnd"}):
        pass


def test_states_equal_their_strings_and_a_later_one_is_no_error():
    known, later = (msgspec.convert(each, ln.InvoiceState) for each in ("open", "refunded"))
    assert known is ln.InvoiceState.OPEN
    assert (json.dumps([known, later]), repr(later), later == "refunded") == (
        '["open", "refunded"]',
        "'refunded'",
        True,
    )
    for ours, nodes in (
        (ln.ChannelPhase, ChannelLifecycle),
        (ln.ChannelLink, PeerConnectivity),
        (ln.PaymentStatus, send.OutgoingPhase),
    ):
        assert set(ours) == {each.value for each in nodes}


@pytest.mark.e2e
def test_a_payment_takes_three_hops_and_the_payee_has_its_event(line):
    carol = line.peer("carol")
    assert line.api.startswith("127.0.0.1:")
    with pytest.raises(ln.Unauthorized):
        ln.Client(line.api).getinfo()
    with carol.events("invoice", timeout_s=60) as events:
        paid = ln.Client(line.api, line.api_password).pay(carol.invoice(70_000, "tea").bolt11)
        assert paid.status is ln.PaymentStatus.SETTLED
        assert next(each for each in events if each.paid).received_msat == 70_000
    assert [len(line.peer(name).forwards()) for name in ("alice", "bob")] == [1, 1]


@pytest.mark.e2e
def test_a_failed_payment_says_why(line):
    alice, bob, carol = line.peers
    assert "fee limit of 1 msat" in line.node.pay(carol.invoice(100_000).bolt11, max_fee_msat=1).reason
    assert bob.keysend(carol.node_id, 400_000_000).settled
    assert "liquidity" in line.node.pay(carol.invoice(200_000_000).bolt11, timeout_s=3).reason
    invoices = [carol.invoice(1_000).bolt11 for _ in range(3)]
    carol.stop()
    with pytest.raises(Refused, match="carol is stopped"):
        carol.getinfo()
    assert "offline" in bob.pay(invoices[0]).reason
    assert "offline" in alice.pay(invoices[1], timeout_s=8).reason
    carol.start()
    assert bob.pay(invoices[2]).settled
    assert len(carol.invoices(state="settled")) >= 2


@pytest.mark.e2e
@pytest.mark.parametrize("kill", [False, True])
def test_the_backend_stops_and_starts(line, kill):
    invoice = line.node.invoice(3_000)
    line.stop_backend(kill=kill)
    with pytest.raises(ln.Unreachable):
        line.node.getinfo()
    height = line.mine()
    line.start_backend()
    assert line.peer("alice").pay(invoice.bolt11).settled
    assert (line.node.getinfo().block_height, line.failures) == (height, [])


@pytest.mark.e2e
def test_time_moves_for_every_node(line):
    carol = line.peer("carol")
    ours, theirs = line.node.invoice(1_000, expiry_s=7_200), carol.invoice(1_000, expiry_s=7_200)
    line.advance_time(7_000)
    assert not line.node.received(ours.payment_hash).expired
    line.advance_time(86_400)
    assert line.node.received(ours.payment_hash).expired
    assert carol.received(theirs.payment_hash).expired
    assert line.peer("alice").pay(line.node.invoice(2_000).bolt11).settled
    assert line.node.invoices(count=1)[0].created_s > time.time() + 86_400


@pytest.mark.neighbours
@pytest.mark.parametrize(("implementation", "program"), [("lnd", "lnd"), ("cln", "lightningd")])
def test_a_real_peer_pays_is_paid_and_restarts(implementation, program):
    if find(program) is None:
        pytest.skip(f"there is no {program} in PATH")
    with Cluster(peers={"real": implementation}, frontends=1) as cluster:
        real = cluster.peer("real")
        assert real.pay(cluster.node.invoice(40_000).bolt11).settled
        real.stop()
        assert not cluster.node.channels()[0].usable
        real.start()
        cluster.mine(2)
        assert cluster.node.pay(real.invoice(30_000, "tea").bolt11).settled
        with pytest.raises(Refused, match="cannot be moved"):
            cluster.advance_time(60)


@pytest.mark.e2e
def test_up_builds_a_files_topology_and_ends_on_a_signal(tmp_path):
    file = tmp_path / "network.yaml"
    settings = {"api_password": "the password of this file"}
    topology = {
        "cluster": {"frontends": 0, "backend": settings},
        "peers": {"shop": {"count": 1, "channels": {}}},
    }
    file.write_text(json.dumps({"topology": topology}))
    command = [sys.executable, "-m", "lnsim.commands.cli", "up", file, "--json", "--no-lnd"]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as up:
        try:
            details = json.loads(up.stdout.readline())
            node, shop = (
                ln.Client(details["api"], details["api_password"]),
                ln.Client(details["peers"]["shop1"]["api"]),
            )
            assert node.pay(shop.invoice(5_000).bolt11).settled
            assert details["api_password"] == settings["api_password"]
        finally:
            up.send_signal(signal.SIGTERM)
    assert up.returncode == 0
    assert not Path(details["config"]).parent.exists()


@pytest.mark.e2e
def test_the_settings_may_choose_the_apis_address():
    with closing(ReservedPort(LOOPBACK)) as port:
        settings = {"api": f"{LOOPBACK}:{port.number}", "api_password": "the password of this test"}
        with Cluster(peers=0, frontends=0, settings=settings) as cluster:
            assert ln.Client(*settings.values()).getinfo().node_id == cluster.node_id
