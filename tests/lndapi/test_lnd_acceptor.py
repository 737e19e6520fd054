"""ChannelAcceptor over gRPC and a WebSocket. story/chapter_acceptor.py compares it with LND's."""

import asyncio
import base64

import grpc
import pytest
from waiting import until

from lndapi.protos.lightning_pb2 import ChannelAcceptRequest, ChannelAcceptResponse
from lnsim.process.api_client import CallFailed

pytestmark = [pytest.mark.e2e, pytest.mark.asyncio(loop_scope="module")]

WAIT_S = 60


async def node_id(stage) -> str:
    return (await stage.cluster.api.call("getinfo"))["node_id"]


async def is_offline(stage) -> bool:
    return "acceptor_offline" in [alarm["code"] for alarm in await stage.cluster.api.call("alarms")]


async def test_a_client_decides_also_after_the_backend_has_restarted(stage):
    api, hub = stage.cluster.api, await node_id(stage)
    await api.call("setconfig", values={"admission.without_acceptor": "refuse"})
    trust = grpc.ssl_channel_credentials(stage.certificate.read_bytes())

    async def is_connected():
        return not await is_offline(stage)

    async def is_usable():
        return all(channel["usable"] for channel in await stage.alice.call("channels"))

    def open_channel(**options):
        return asyncio.create_task(stage.alice.call("open", node_id=hub, funding_sat=300_000, **options))

    async with grpc.aio.secure_channel(stage.rpc, trust) as channel, asyncio.timeout(4 * WAIT_S):
        acceptor = channel.stream_stream(
            "/lnrpc.Lightning/ChannelAcceptor",
            ChannelAcceptResponse.SerializeToString,
            ChannelAcceptRequest.FromString,
        )
        call = acceptor(metadata=(("macaroon", stage.macaroon()),))
        await until(is_connected, WAIT_S, "the acceptor is connected")
        for role, text in (("admin", "connected already"), ("readonly", "permission denied")):
            assert text in await acceptor(metadata=(("macaroon", stage.macaroon(role)),)).details()

        opening, request = open_channel(), await call.read()
        assert (request.node_pubkey.hex(), request.funding_amt) == (stage.alice.node_id, 300_000)
        await call.write(
            ChannelAcceptResponse(pending_chan_id=request.pending_chan_id, accept=True, csv_delay=5_000)
        )
        with pytest.raises(CallFailed, match="channel rejected"):
            await opening
        assert "to_self_delay" in stage.log

        await stage.cluster.supervisor.restart("backend")
        await until(is_usable, WAIT_S, "the peer is back")
        opening, request = open_channel(zero_conf=True, announce=False), await call.read()
        assert (request.wants_zero_conf, request.channel_flags) == (True, 0)
        await call.write(
            ChannelAcceptResponse(pending_chan_id=request.pending_chan_id, accept=True, zero_conf=True)
        )
        await opening
        await until(is_usable, WAIT_S, "the channel is usable without a block")
        await call.done_writing()
        assert await call.code() is grpc.StatusCode.OK

    url, headers = (
        f"{stage.rest}/v1/channels/acceptor?method=POST",
        {"Grpc-Metadata-macaroon": stage.macaroon()},
    )
    opening = open_channel()  # it waits for the next client
    await until(lambda: api.call("waits"), WAIT_S, "the open is held")
    async with stage.session.ws_connect(url, headers=headers) as socket:
        await socket.send_json({})  # as LND's proxy needs it
        request = (await socket.receive_json(timeout=WAIT_S))["result"]
        assert base64.b64decode(request["node_pubkey"]).hex() == stage.alice.node_id
        await socket.send_json({"pending_chan_id": request["pending_chan_id"], "error": "closed on Sundays"})
        with pytest.raises(CallFailed, match="closed on Sundays"):
            await opening
