"""Invoices of a `Bench`, and a peer that pays them."""

import asyncio

from node.channel import effects as fx
from node.channel import events as ev
from node.crypto import sphinx
from node.crypto.hashes import sha256
from node.wire.bolt4 import HopPayload, PaymentData
from node.wire.codec import encode_tlvs

PREIMAGE, AMOUNT_MSAT = b"\7" * 32, 5_000_000


async def invoice(bench, **changes):
    asked = asyncio.ensure_future(
        bench.backend.commands.invoice(**{"amount_msat": AMOUNT_MSAT, "description": "tea"} | changes)
    )
    await bench.until(asked.done)
    return asked.result()


async def pay(bench, alice, secret=None) -> bool:
    """Whether we took it; without a secret it is a keysend."""
    us, expiry = bench.backend.node_id, bench.chain.chain.height + 40
    final = (
        {"keysend_preimage": PREIMAGE}
        if secret is None
        else {"payment_data": PaymentData(secret, AMOUNT_MSAT)}
    )
    payload = HopPayload(amt_to_forward=AMOUNT_MSAT, outgoing_cltv_value=expiry, **final)
    onion = sphinx.build(bench.runtime.entropy(32), [(us, encode_tlvs(payload))], sha256(PREIMAGE))[0]
    before = len(alice.told(fx.HtlcFulfilled))
    alice.do(alice.half, ev.Add(99, AMOUNT_MSAT, sha256(PREIMAGE), expiry, onion))
    await bench.settle()
    return len(alice.told(fx.HtlcFulfilled)) > before
