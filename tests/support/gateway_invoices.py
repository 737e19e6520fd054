"""Invoices of users behind a gateway that intercepts HTLCs, and their payer."""

import asyncio
import secrets

from lndapi.node import now_s
from lndapi.protos.router_pb2 import (
    ForwardHtlcInterceptRequest,
)
from node.backend.payments.receiving import INVOICE_FEATURES
from node.channel.deadlines import MIN_FINAL_BLOCKS
from node.crypto.hashes import sha256
from node.crypto.keys import public_key
from node.payment import invoice as bolt11
from node.payment.invoice_fields import Bolt11RouteHintHop

GATEWAY = 7 << 40  # no channel, but what its users' invoices name
AMOUNT_MSAT, FEE_MSAT = 5_000_000, 1_500
ANSWER_S = 20.0
ONE_TRY_S = 1.0  # with more time, Alice would retry a forward that the gateway has failed


def sold(stage, preimage: bytes) -> str:
    """An invoice of a user behind the gateway."""
    secret = secrets.token_bytes(32)
    hint = Bolt11RouteHintHop(bytes.fromhex(stage.cluster.node_id), GATEWAY, 1_000, 100, 80)
    made = bolt11.Bolt11Invoice(
        network="regtest",
        amount_msat=AMOUNT_MSAT,
        timestamp_s=int(now_s()),
        node_id=public_key(secret),
        payment_hash=sha256(preimage),
        payment_secret=secrets.token_bytes(32),
        description="for somebody in a federation",
        min_final_cltv_expiry_delta=MIN_FINAL_BLOCKS,
        route_hints=((hint,),),
        features=INVOICE_FEATURES,
    )
    return bolt11.encode(made, secret)


class Buyer:
    """Alice, who pays for this preimage."""

    def __init__(self, stage) -> None:
        self.preimage = secrets.token_bytes(32)
        self.was_asked_about = False
        self.paying = asyncio.create_task(self._pay(stage, sold(stage, self.preimage)))

    async def _pay(self, stage, text):
        """Again while nobody was asked: the gateway's subscription may be slower than the HTLC."""
        while True:
            paid = await stage.alice.call("pay", bolt11=text, timeout_s=ONE_TRY_S)
            if self.was_asked_about or paid["status"] == "settled":
                return paid
            await stage.alice.call("resetpairs")

    async def asked_about(self, call) -> ForwardHtlcInterceptRequest:
        async with asyncio.timeout(ANSWER_S):
            forward = await call.read()
        assert forward.payment_hash == sha256(self.preimage)
        self.was_asked_about = True
        return forward
