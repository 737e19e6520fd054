"""Test an application against a regtest cluster: pytest test_shop.py"""

import pytest

from lnsim.client import Client
from lnsim.testing import Cluster


class Shop:
    """The application under test."""

    def __init__(self, node: Client) -> None:
        self._node = node

    def order(self, item: str) -> str:
        return self._node.invoice(50_000, item).bolt11

    def sold(self) -> set[str]:
        return {invoice.description for invoice in self._node.invoices(state="settled")}


@pytest.mark.lnsim_cluster(peers=1, frontends=2)
def test_the_shop_sells_before_and_after_a_frontend_crashes(lnsim_cluster: Cluster) -> None:
    shop, customer = Shop(Client.from_config(lnsim_cluster.config)), lnsim_cluster.peers[0]
    tea, cake = shop.order("tea"), shop.order("cake")
    assert customer.pay(tea).settled
    assert shop.sold() == {"tea"}

    lnsim_cluster.kill_frontend()
    lnsim_cluster.wait_ready()
    lnsim_cluster.mine(3)
    assert customer.pay(cake).settled
    assert shop.sold() == {"tea", "cake"}
