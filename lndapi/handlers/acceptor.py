"""LND's channel acceptor: a bidirectional stream on which a client accepts or rejects each inbound channel.

The client's stream outlives the node's: after a restart or a failover, this connects to the node again.
"""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import aclosing, suppress

import msgspec

from lndapi.calls import serve
from lndapi.errors import GrpcCode, LndError, NodeRefusedError, request_error
from lndapi.handlers.channel_stages import COMMITMENTS
from lndapi.node import HandlerContext
from lndapi.protos import lightning_pb2 as ln
from node.runtime import logs
from node.schema.admission import InboundOpen
from node.schema.opening import ChannelOptions

RETRY_S = 0.5
SLOT_TIMEOUT_S = 60.0  # for the node to notice that our previous stream is dead
MAX_UNANSWERED = 10_000  # requests that are remembered; the oldest has long been refused
NODE_OFFLINE = frozenset({GrpcCode.UNAVAILABLE, GrpcCode.DEADLINE_EXCEEDED})

log = logs.get("lnd-api")

Requests = asyncio.Queue[InboundOpen | asyncio.Task[None]]
Unanswered = dict[bytes, str]  # the node's request_id, by pending_chan_id


@serve(
    "lnrpc.Lightning.ChannelAcceptor",
    reads="""accept pending_chan_id error upfront_shutdown csv_delay reserve_sat in_flight_max_msat max_htlc_count
    min_htlc_in min_accept_depth zero_conf""",
)
async def channel_acceptor(
    node: HandlerContext, responses: AsyncIterator[ln.ChannelAcceptResponse]
) -> AsyncIterator[ln.ChannelAcceptRequest]:
    """Runs until the client leaves."""
    requests = Requests()
    unanswered: Unanswered = {}
    tasks = (
        asyncio.create_task(_follow_node(node, requests, unanswered), name="opens"),
        asyncio.create_task(_follow_client(node, responses, unanswered), name="responses"),
    )
    for task in tasks:
        task.add_done_callback(requests.put_nowait)
    try:
        while not isinstance(request := await requests.get(), asyncio.Task):
            yield _request_of(request)
            requests.task_done()
        request.result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)  # so that a client that reconnects finds the slot free


async def _follow_node(node: HandlerContext, requests: Requests, unanswered: Unanswered) -> None:
    """Until the first line, an error is the client's to see. After it, only that another acceptor has the slot."""
    has_begun, taken_since_s = False, None
    while True:
        is_connected = False
        try:
            async with aclosing(node.api.acceptor()) as lines:
                async for line in lines:
                    has_begun, is_connected, taken_since_s = True, True, None
                    if line["open"] is not None:
                        await _pass_on(node, line["open"], requests, unanswered)
        except LndError as error:
            if error.code is GrpcCode.ALREADY_EXISTS:
                taken_since_s = taken_since_s or time.monotonic()
                if not has_begun or time.monotonic() - taken_since_s > SLOT_TIMEOUT_S:
                    raise request_error(error.text) from error
            elif not has_begun or error.code not in NODE_OFFLINE:
                raise
        if is_connected:
            log.warning("acceptor_reconnecting")
        await asyncio.sleep(RETRY_S)


async def _pass_on(
    node: HandlerContext, request: InboundOpen, requests: Requests, unanswered: Unanswered
) -> None:
    """One at a time, so that for a slow client they wait at the node."""
    pending_chan_id, request_id = bytes.fromhex(request["temporary_channel_id"]), request["request_id"]
    if pending_chan_id not in unanswered:
        unanswered[pending_chan_id] = request_id
        if len(unanswered) > MAX_UNANSWERED:
            del unanswered[next(iter(unanswered))]
        requests.put_nowait(request)
        await requests.join()
    elif unanswered[pending_chan_id] != request_id:  # the response to the earlier open would decide this one
        await _reject(node, request_id, "this temporary_channel_id is in use")


def _request_of(request: InboundOpen) -> ln.ChannelAcceptRequest:
    return ln.ChannelAcceptRequest(
        node_pubkey=bytes.fromhex(request["node_id"]),
        chain_hash=bytes.fromhex(request["chain_hash"]),
        pending_chan_id=bytes.fromhex(request["temporary_channel_id"]),
        funding_amt=request["funding_sat"],
        push_amt=request["push_msat"],
        dust_limit=request["dust_limit_sat"],
        max_value_in_flight=request["max_htlc_value_in_flight_msat"],
        channel_reserve=request["reserve_sat"],
        min_htlc=request["htlc_minimum_msat"],
        fee_per_kw=request["commitment_feerate_per_kw"],
        csv_delay=request["to_self_delay"],
        max_accepted_htlcs=request["max_accepted_htlcs"],
        channel_flags=int(request["announce"]),
        commitment_type=COMMITMENTS.get(request["channel_type"], ln.UNKNOWN_COMMITMENT_TYPE),
        wants_zero_conf=request["zero_conf"],
        wants_scid_alias=request["scid_alias"],
    )


async def _follow_client(
    node: HandlerContext, responses: AsyncIterator[ln.ChannelAcceptResponse], unanswered: Unanswered
) -> None:
    """As in LND, an invalid response rejects its channel and the stream goes on."""
    async for response in responses:
        if (request_id := unanswered.pop(response.pending_chan_id, None)) is None:
            continue
        try:
            await _answer(node, request_id, response)
        except (msgspec.ValidationError, NodeRefusedError) as error:
            log.warning(
                "acceptor_response_failed", pending_chan_id=response.pending_chan_id.hex(), error=str(error)
            )
            await _reject(node, request_id)
        except LndError as error:
            if error.code not in NODE_OFFLINE:  # else the open is gone with the leader, or will be sent again
                raise


async def _answer(node: HandlerContext, request_id: str, response: ln.ChannelAcceptResponse) -> None:
    """Zero means as configured. Raises LndError, and ValidationError."""
    if not response.accept:
        await node.api.answeropen(request_id=request_id, accept=False, reason=response.error)
        return
    options = {
        "close_address": response.upfront_shutdown,
        "to_self_delay": response.csv_delay or None,
        "reserve_sat": response.reserve_sat or None,
        "max_htlc_value_in_flight_msat": min(response.in_flight_max_msat, (1 << 63) - 1) or None,
        "max_accepted_htlcs": response.max_htlc_count or None,
        "htlc_minimum_msat": response.min_htlc_in or None,
    }
    await node.api.answeropen(
        request_id=request_id,
        accept=True,
        reason=response.error,
        zero_conf=response.zero_conf,
        minimum_depth=response.min_accept_depth or None,
        options=msgspec.convert(options, ChannelOptions),
    )


async def _reject(node: HandlerContext, request_id: str, reason: str = "") -> None:
    with suppress(LndError):  # it is gone already, or will be at its deadline
        await node.api.answeropen(request_id=request_id, accept=False, reason=reason)
