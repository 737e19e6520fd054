"""A client with two addresses loses the answer to a real payment, and the backend is killed: money moves once."""

import socket
import threading
from contextlib import contextmanager

import pytest

from lnsim.client import Client
from lnsim.testing import Cluster
from node.rpc.errors import OutcomeUnknown

pytestmark = pytest.mark.e2e

AMOUNT_MSAT = 70_000_000


@pytest.fixture(scope="module")
def cluster():
    with Cluster(peers=["alice"], frontends=1) as running:
        yield running


@contextmanager
def losing_client(cluster, tmp_path):
    """Its first address passes one call on, and in place of the answer the backend is killed and started again."""
    answers = []

    def pass_on(listener):
        caller, _ = listener.accept()
        with caller, socket.socket(socket.AF_UNIX) as backend:
            backend.connect(cluster.api.removeprefix("unix:"))
            request = b""
            while not request.endswith(b"}"):
                request += caller.recv(65_536)
            backend.sendall(request)
            answers.append(backend.recv(65_536))
            cluster.stop_backend(kill=True)
            cluster.start_backend()

    with socket.create_server(str(tmp_path / "lost"), family=socket.AF_UNIX) as listener:
        thread = threading.Thread(target=pass_on, args=(listener,), daemon=True)
        thread.start()
        yield Client([f"unix:{tmp_path / 'lost'}", cluster.api], cluster.api_password)
        thread.join()
    assert answers[0].startswith(b"HTTP/1.1 200")


def settled(cluster):
    return [each for each in cluster.node.payments() if each.settled]


def test_a_keysend_with_a_key_is_repeated_and_paid_once(cluster, tmp_path):
    before = len(settled(cluster))
    with losing_client(cluster, tmp_path) as client:
        assert client.keysend(cluster.peer("alice").node_id, AMOUNT_MSAT, key="order 1").settled
    assert len(settled(cluster)) == before + 1


def test_a_keysend_without_a_key_is_not_repeated(cluster, tmp_path):
    before = len(settled(cluster))
    with losing_client(cluster, tmp_path) as client, pytest.raises(OutcomeUnknown):
        client.keysend(cluster.peer("alice").node_id, AMOUNT_MSAT)
    assert len(settled(cluster)) == before + 1


def test_a_withdrawal_with_a_key_is_repeated_and_sent_once(cluster, tmp_path):
    address = cluster.peer("alice").call("newaddress")["address"]
    before_sat = cluster.peer("alice").wallet().confirmed_sat
    with losing_client(cluster, tmp_path) as client:
        client.withdraw(address, 40_000, key="order 2")
    cluster.mine()
    assert cluster.peer("alice").wallet().confirmed_sat == before_sat + 40_000
