"""Test an application that is made for LND, through its REST API: pytest -n 2 test_lnd_shop.py"""

import base64
import json
import ssl
from typing import Any
from urllib.request import Request, urlopen

import pytest

from lnsim.testing import Cluster, LndEndpoint

pytestmark = pytest.mark.lnsim_cluster(peers=["customer"], frontends=1, lnd=True)


class Shop:
    """The application under test. It knows LND's address, certificate and macaroon, and nothing of lnsim."""

    def __init__(self, url: str, certificate: str, macaroon_hex: str) -> None:
        self._url, self._headers = url, {"Grpc-Metadata-macaroon": macaroon_hex}
        self._tls = ssl.create_default_context(cafile=certificate)

    def order(self, item: str) -> tuple[str, str]:
        """The order's id, and its invoice."""
        invoice = self._call("/v1/invoices", {"value": 50, "memo": item, "expiry": 600})
        return base64.b64decode(invoice["r_hash"]).hex(), invoice["payment_request"]

    def state(self, order_id: str) -> str:
        return str(self._call(f"/v1/invoice/{order_id}")["state"])

    def _call(self, path: str, body: dict[str, Any] | None = None) -> Any:
        data = None if body is None else json.dumps(body).encode()
        request = Request(self._url + path, data, self._headers)  # noqa: S310 - https
        with urlopen(request, context=self._tls, timeout=30) as answer:  # noqa: S310 - https
            return json.load(answer)


@pytest.fixture
def shop(lnsim_cluster: Cluster) -> Shop:
    lnd: LndEndpoint | None = lnsim_cluster.lnd_endpoint
    assert lnd is not None
    return Shop(lnd.rest, str(lnd.certificate), lnd.macaroon_hex)


def test_an_order_survives_a_crash_of_the_backend(shop: Shop, lnsim_cluster: Cluster) -> None:
    order_id, bolt11 = shop.order("tea")
    lnsim_cluster.stop_backend(kill=True)
    lnsim_cluster.start_backend()
    assert shop.state(order_id) == "OPEN"
    assert lnsim_cluster.peer("customer").pay(bolt11).settled
    assert shop.state(order_id) == "SETTLED"


def test_an_unpaid_order_expires(shop: Shop, lnsim_cluster: Cluster) -> None:
    order_id, _ = shop.order("cake")
    lnsim_cluster.advance_time(601)
    assert shop.state(order_id) == "CANCELED"
