"""A running LND, over its gRPC API."""

import math
import os
import re
from hashlib import sha256
from typing import Any

from lndapi.protos import lightning_pb2 as ln
from lndapi.protos import router_pb2 as router
from lnsim.peers.foreign.driver import SentPayment
from lnsim.peers.foreign.lnd import KEYSEND_RECORD
from lnsim.peers.foreign.running.client import (
    FinalPaymentResult,
    RunningNodeClient,
    RunningNodeInfo,
    failure,
    read_credential,
)
from lnsim.peers.foreign.running.grpc_connection import GrpcConnection, read_certificate
from lnsim.process.api_client import CallFailed, CallUnanswered
from lnsim.scenario.model import NodeSpec
from node.errors import MalformedMessage
from node.payment import invoice as bolt11s

KEYSEND_FEATURES = frozenset({54, 55})
NO_FEE_LIMIT_MSAT = 21 * 10**17
PAGE = 2_000
STATUSES = {ln.Payment.SUCCEEDED: "settled", ln.Payment.FAILED: "failed"}
HEX = re.compile(rb"(?:[0-9a-fA-F]{2})+")


class LndClient(RunningNodeClient):
    def __init__(self, spec: NodeSpec) -> None:
        certificate, names = read_certificate(spec, "cert")
        macaroon = read_credential(spec, "macaroon")
        text = macaroon.strip().decode() if HEX.fullmatch(macaroon.strip()) else macaroon.hex()
        # The certificate itself is trusted, so any of its names will do: a container's has none of its host's.
        name = "localhost" if "localhost" in names or not names else names[0]
        self._connection = GrpcConnection(spec.address, name, certificate, metadata=(("macaroon", text),))

    async def _call(self, method: str, request: Any, answer: Any) -> Any:
        return await self._connection.call(f"/lnrpc.Lightning/{method}", request, answer)

    async def info(self) -> RunningNodeInfo:
        info = await self._call("GetInfo", ln.GetInfoRequest(), ln.GetInfoResponse)
        network = " and ".join(chain.network for chain in info.chains)
        version = f"LND {info.version.partition(' ')[0]}"
        return RunningNodeInfo(
            info.identity_pubkey, info.alias, network, version, bool(KEYSEND_FEATURES & set(info.features))
        )

    async def channels(self) -> list[tuple[str, int]]:
        listed = await self._call("ListChannels", ln.ListChannelsRequest(), ln.ListChannelsResponse)
        return [(each.remote_pubkey, each.capacity) for each in listed.channels]

    async def aliases(self) -> dict[str, str]:
        graph = await self._call("DescribeGraph", ln.ChannelGraphRequest(), ln.ChannelGraph)
        return {node.pub_key: node.alias for node in graph.nodes}

    async def invoice(self, amount_msat: int, description: str) -> str:
        wanted = ln.Invoice(value_msat=amount_msat, memo=description, private=True)
        return str((await self._call("AddInvoice", wanted, ln.AddInvoiceResponse)).payment_request)

    async def pay(self, bolt11: str, timeout_s: float) -> FinalPaymentResult:
        try:
            payment_hash = bolt11s.decode(bolt11).payment_hash
        except MalformedMessage as error:
            return failure(f"the payee's invoice cannot be read: {error}")
        return await self._send(router.SendPaymentRequest(payment_request=bolt11), payment_hash, timeout_s)

    async def keysend(self, node_id: str, amount_msat: int, timeout_s: float) -> FinalPaymentResult:
        preimage = os.urandom(32)
        request = router.SendPaymentRequest(
            dest=bytes.fromhex(node_id),
            amt_msat=amount_msat,
            payment_hash=sha256(preimage).digest(),
            dest_custom_records={KEYSEND_RECORD: preimage},
        )
        return await self._send(request, request.payment_hash, timeout_s)

    async def _send(
        self, request: router.SendPaymentRequest, payment_hash: bytes, timeout_s: float
    ) -> FinalPaymentResult:
        """Stream the payment's updates, because an error before the first one means that nothing was sent."""
        request.timeout_seconds, request.fee_limit_msat = math.ceil(timeout_s), NO_FEE_LIMIT_MSAT
        updates: list[ln.Payment] = []
        try:
            await self._connection.follow(
                "/routerrpc.Router/SendPaymentV2", request, ln.Payment, updates.append
            )
        except CallFailed as error:
            if updates or isinstance(error, CallUnanswered):
                raise
            return failure(str(error), payment_hash.hex())
        if not updates or updates[-1].status not in (ln.Payment.SUCCEEDED, ln.Payment.FAILED):
            raise CallFailed("LND ended the call before the payment")
        last = updates[-1]
        if last.status == ln.Payment.FAILED:
            return failure(_reason(last.failure_reason), payment_hash.hex())
        parts = sum(htlc.status == ln.HTLCAttempt.SUCCEEDED for htlc in last.htlcs)
        return FinalPaymentResult(payment_hash.hex(), last.fee_msat, parts)

    async def sent(self) -> list[SentPayment]:
        """Without destinations, which only the routes have: they would make the list many times as large."""
        payments, offset = list[SentPayment](), 0
        while True:
            request = ln.ListPaymentsRequest(
                index_offset=offset, max_payments=PAGE, omit_hops=True, include_incomplete=True
            )
            page = await self._call("ListPayments", request, ln.ListPaymentsResponse)
            payments += (
                SentPayment(
                    listed.payment_hash,
                    "",
                    listed.value_msat,
                    STATUSES.get(listed.status, "pending"),
                    listed.fee_msat,
                )
                for listed in page.payments
            )
            if not page.payments or page.last_index_offset <= offset:
                return payments
            offset = page.last_index_offset

    async def close(self) -> None:
        await self._connection.close()


def _reason(number: int) -> str:
    known = ln.PaymentFailureReason.DESCRIPTOR.values_by_number.get(number)
    return (
        known.name.removeprefix("FAILURE_REASON_").lower().replace("_", " ")
        if known
        else f"failure reason {number}"
    )
