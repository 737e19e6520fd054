"""Coins go where a client says, and those that it names, or none do."""

import pytest

from lndapi.events import EventFanout
from lndapi.handlers.channels import open_channel_sync
from lndapi.handlers.wallet import send_coins
from lndapi.node import HandlerContext
from lndapi.protos.lightning_pb2 import OpenChannelRequest, OutPoint, SendCoinsRequest

PEER = b"\2" * 33
COIN = OutPoint(txid_str="ab" * 32, output_index=1)


class Backend:
    """Does whatever it is asked, and remembers how."""

    async def __call__(self, name, **arguments):
        if name == "peers":
            return [{"node_id": PEER.hex(), "connected": True}]
        if name == "channeldetails":
            return [{"funding_outpoint": f"{'cd' * 32}:0"}]
        self.asked = arguments
        return {"txid": "", "funding_txid": "", "channel_id": "00" * 32}


@pytest.mark.parametrize(
    ("handler", "request_"),
    [
        (send_coins, SendCoinsRequest(addr="bcrt1", amount=9, outpoints=(COIN,), sat_per_vbyte=3)),
        (
            open_channel_sync,
            OpenChannelRequest(node_pubkey=PEER, local_funding_amount=9, outpoints=(COIN,), sat_per_byte=3),
        ),
    ],
)
async def test_coin_selection_and_feerate_reach_the_node(handler, request_):
    backend = Backend()
    await handler(HandlerContext(backend, EventFanout(backend)), request_)
    assert backend.asked["coins"] == [f"{'ab' * 32}:1"]
    assert backend.asked["feerate_per_kw"] == 750
