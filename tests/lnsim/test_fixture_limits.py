"""No call of the fixture hangs, and a simulated peer obeys `stop`."""

import pytest

from lnsim.client import Client
from lnsim.testing import Cluster, peers


def test_a_peer_stops_by_any_call_and_a_stuck_payment_times_out(monkeypatch):
    with Cluster(peers=["anna"], frontends=1) as cluster:
        anna = cluster.peer("anna")
        assert anna.call("stop") == {}
        assert not anna.is_running
        anna.start()
        Client(anna.api).stop()
        cluster.wait_ready()
        assert not anna.is_running
        assert not cluster.node.channels()[0].usable
        anna.start()
        bolt11 = cluster.node.invoice(20_000, "stuck").bolt11
        cluster.stop_backend()
        monkeypatch.setattr(peers, "MARGIN_S", 0.0)
        with pytest.raises(TimeoutError, match=r"anna: pay: no answer in 1 s.*the backend is stopped"):
            anna.pay(bolt11, timeout_s=1)
