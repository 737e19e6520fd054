"""LND's HTLC interceptor: a bidirectional stream on which a client resolves each forward."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import NotRequired, TypedDict

from lndapi.calls import serve
from lndapi.errors import GrpcCode, LndError, request_error
from lndapi.node import HandlerContext, short_channel_id
from lndapi.protos import lightning_pb2 as ln
from lndapi.protos import router_pb2
from node.schema.forwards import InterceptedHtlc

Ended = asyncio.Task[None]


class AnswerForwardArguments(TypedDict):
    """Arguments of the node's `answerforward`."""

    action: str
    preimage: NotRequired[str]
    amount_msat: NotRequired[int]


@serve(
    "routerrpc.Router.HtlcInterceptor",
    reads="""incoming_circuit_key action preimage failure_message failure_code in_amount_msat out_amount_msat
    out_wire_custom_records""",
)
async def htlc_interceptor(
    node: HandlerContext, answers: AsyncIterator[router_pb2.ForwardHtlcInterceptResponse]
) -> AsyncIterator[router_pb2.ForwardHtlcInterceptRequest]:
    """Runs until the client leaves or sends an invalid answer. If it returns, all held HTLCs are sent again."""
    coming = asyncio.Queue[InterceptedHtlc | Ended]()
    channels: dict[int, str] = {}  # the node's ids, by the client's
    tasks = (
        asyncio.create_task(_tell(node, coming), name="forwards"),
        asyncio.create_task(_hear(node, answers, channels), name="answers"),
    )
    for task in tasks:
        task.add_done_callback(coming.put_nowait)
    try:
        while not isinstance(found := await coming.get(), asyncio.Task):
            number = short_channel_id(found["in_channel"])
            channels[number] = found["channel_id"]
            yield _shown(found, number)
            coming.task_done()
        found.result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)  # so that a client that reconnects finds the slot free


async def _tell(node: HandlerContext, coming: asyncio.Queue[InterceptedHtlc | Ended]) -> None:
    """Queue intercepted HTLCs one at a time, so that for a slow client they wait at the node."""
    try:
        async with aclosing(node.api.intercept()) as lines:
            async for line in lines:
                if line["forward"] is not None:
                    coming.put_nowait(line["forward"])
                    await coming.join()
    except LndError as error:
        if error.code is GrpcCode.ALREADY_EXISTS:
            raise request_error("interceptor already exists") from error
        raise


def _shown(view: InterceptedHtlc, number: int) -> router_pb2.ForwardHtlcInterceptRequest:
    return router_pb2.ForwardHtlcInterceptRequest(
        incoming_circuit_key=router_pb2.CircuitKey(chan_id=number, htlc_id=view["htlc_id"]),
        incoming_amount_msat=view["in_msat"],
        incoming_expiry=view["in_expiry"],
        payment_hash=bytes.fromhex(view["payment_hash"]),
        outgoing_requested_chan_id=short_channel_id(view["out_channel"]),
        outgoing_amount_msat=view["out_msat"],
        outgoing_expiry=view["out_expiry"],
        auto_fail_height=view["release_height"],
    )


async def _hear(
    node: HandlerContext,
    answers: AsyncIterator[router_pb2.ForwardHtlcInterceptResponse],
    channels: dict[int, str],
) -> None:
    async for answer in answers:
        key = answer.incoming_circuit_key
        if not answer.HasField("incoming_circuit_key"):
            raise request_error("incoming_circuit_key: names no forward")
        arguments = _decided(answer)
        if key.chan_id not in channels:
            continue
        try:
            await node.api.answerforward(channel_id=channels[key.chan_id], htlc_id=key.htlc_id, **arguments)
        except LndError as error:
            if error.code is not GrpcCode.NOT_FOUND:  # it was failed back before the client could know
                raise


def _decided(answer: router_pb2.ForwardHtlcInterceptResponse) -> AnswerForwardArguments:
    """Convert the client's resolution. Raises LndError for what the node does not support."""
    match answer.action:
        case router_pb2.SETTLE:
            return {"action": "settle", "preimage": answer.preimage.hex()}
        case router_pb2.FAIL:
            plain = (ln.Failure.RESERVED, ln.Failure.TEMPORARY_CHANNEL_FAILURE)
            if answer.failure_message or answer.failure_code not in plain:
                raise LndError(
                    GrpcCode.UNIMPLEMENTED, "failure_code: TEMPORARY_CHANNEL_FAILURE is what payers hear"
                )
            return {"action": "fail"}
        case router_pb2.RESUME:
            return {"action": "resume"}
        case _:  # RESUME_MODIFIED
            if answer.in_amount_msat or answer.out_wire_custom_records:
                raise LndError(
                    GrpcCode.UNIMPLEMENTED, "action: of a forward, out_amount_msat alone can be changed"
                )
            return {"action": "resume", "amount_msat": answer.out_amount_msat}
