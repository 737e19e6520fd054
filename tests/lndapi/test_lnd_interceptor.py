"""A client decides about forwards over the real stream, as Fedimint's gateway does: it sells the preimages of its users."""

import asyncio

import grpc
import pytest
import pytest_asyncio
from gateway_invoices import AMOUNT_MSAT, ANSWER_S, FEE_MSAT, GATEWAY, Buyer

from lndapi.protos.router_pb2 import (
    ForwardHtlcInterceptRequest,
    ForwardHtlcInterceptResponse,
    ResolveHoldForwardAction,
)

Action = ResolveHoldForwardAction

pytestmark = [pytest.mark.e2e, pytest.mark.asyncio(loop_scope="module")]


@pytest_asyncio.fixture(loop_scope="module")
async def calls(stage):
    """`calls()`: a stream each way."""
    trust = grpc.ssl_channel_credentials(stage.certificate.read_bytes())
    async with grpc.aio.secure_channel(stage.rpc, trust) as channel:
        call = channel.stream_stream(
            "/routerrpc.Router/HtlcInterceptor",
            request_serializer=ForwardHtlcInterceptResponse.SerializeToString,
            response_deserializer=ForwardHtlcInterceptRequest.FromString,
        )
        yield lambda role="admin": call(metadata=(("macaroon", stage.macaroon(role)),))


def answer(forward, action, **more) -> ForwardHtlcInterceptResponse:
    return ForwardHtlcInterceptResponse(
        incoming_circuit_key=forward.incoming_circuit_key, action=action, **more
    )


async def back(calls, buyer) -> tuple[grpc.aio.Call, ForwardHtlcInterceptRequest]:
    """A client that comes back at once: the node may not have heard yet that it had left."""
    while True:
        call = calls()
        try:
            return call, await buyer.asked_about(call)
        except grpc.aio.AioRpcError as error:
            if error.details() != "interceptor already exists":
                raise


async def ended(call) -> grpc.StatusCode:
    async with asyncio.timeout(ANSWER_S):
        return await call.code()


async def test_a_gateway_sells_a_preimage(stage, calls):
    (channel,) = (await stage.get("/v1/channels"))["channels"]
    call = calls()
    before = (await stage.cluster.api.call("getinfo"))["received"]
    buyer = Buyer(stage)
    forward = await buyer.asked_about(call)
    assert forward.incoming_circuit_key.chan_id == int(channel["chan_id"])
    assert (forward.outgoing_requested_chan_id, forward.outgoing_amount_msat) == (GATEWAY, AMOUNT_MSAT)
    assert forward.incoming_amount_msat == AMOUNT_MSAT + FEE_MSAT
    await call.write(answer(forward, Action.SETTLE, preimage=buyer.preimage))
    paid = await buyer.paying
    assert (paid["status"], paid["preimage"]) == ("settled", buyer.preimage.hex())
    after = (await stage.cluster.api.call("getinfo"))["received"]
    assert (after["count"], after["msat"] - before["msat"]) == (before["count"] + 1, AMOUNT_MSAT + FEE_MSAT)

    buyer = Buyer(stage)
    await call.write(answer(await buyer.asked_about(call), Action.FAIL))
    assert (await buyer.paying)["status"] == "failed"
    buyer = Buyer(stage)
    await call.write(answer(await buyer.asked_about(call), Action.RESUME))
    assert "UnknownNextPeer" in (await buyer.paying)["reason"]
    await call.done_writing()
    assert await ended(call) is grpc.StatusCode.OK


async def test_a_forward_is_sent_again_after_an_invalid_interceptor_response(stage, calls):
    call, buyer = calls(), Buyer(stage)
    forward = await buyer.asked_about(call)
    assert await calls().details() == "interceptor already exists"
    assert await calls("readonly").details() == "permission denied"
    await call.write(answer(forward, Action.SETTLE, preimage=bytes(32)))
    assert await ended(call) is grpc.StatusCode.UNKNOWN
    again, forward = await back(calls, buyer)
    await again.write(answer(forward, Action.SETTLE, preimage=buyer.preimage))
    assert (await buyer.paying)["status"] == "settled"
    again.cancel()
