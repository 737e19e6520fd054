"""Calls that last do not take the places of other calls, over REST or gRPC."""

import asyncio
import base64
import hashlib
import http.client
import ssl
from contextlib import closing

import grpc
import pytest
from story.story_client import plain

from lndapi.protos import invoices_pb2
from lndapi.protos import lightning_pb2 as ln
from lnsim.process.waiting import wait_until
from node.runtime.http.connection_limits import MAX_CALLERS

pytestmark = [pytest.mark.e2e, pytest.mark.asyncio(loop_scope="module")]

WAIT_S = 60


def hashes(word, count):
    return [hashlib.sha256(f"{word} {number}".encode()).digest() for number in range(count)]


async def test_hundreds_of_invoices_are_watched_over_grpc_until_they_expire(stage):
    trust, admin = (
        grpc.ssl_channel_credentials(stage.certificate.read_bytes()),
        (("macaroon", stage.macaroon()),),
    )
    wanted = hashes("unpaid", 300)
    await asyncio.gather(
        *(stage.post("/v2/invoices/hodl", **plain({"hash": each}), value=1, expiry=5) for each in wanted)
    )
    async with grpc.aio.secure_channel(stage.rpc, trust) as channel, asyncio.timeout(WAIT_S):
        asked = invoices_pb2.SubscribeSingleInvoiceRequest
        watch = channel.unary_stream(
            "/invoicesrpc.Invoices/SubscribeSingleInvoice", asked.SerializeToString, ln.Invoice.FromString
        )

        async def last_state(payment_hash):
            return [each.state async for each in watch(asked(r_hash=payment_hash), metadata=admin)][-1]

        assert set(await asyncio.gather(*map(last_state, wanted))) == {ln.Invoice.CANCELED}


async def test_an_idle_connection_stays_open_for_a_client_that_polls(stage):
    """Closed after the usual 5 s, it would now and then lose the request of a client that asks as often."""
    trust = ssl.create_default_context(cafile=stage.certificate)
    connection = http.client.HTTPSConnection(stage.rest.removeprefix("https://"), context=trust)

    def status():
        connection.request("GET", "/v1/getinfo", headers={"Grpc-Metadata-macaroon": stage.macaroon()})
        with connection.getresponse() as response:
            return response.read() and response.status

    with closing(connection):
        assert await asyncio.to_thread(status) == 200
        invoice = await stage.post("/v1/invoices", value=1, expiry=7)
        path = f"/v1/invoice/{base64.b64decode(invoice['r_hash']).hex()}"

        async def has_expired():
            return (await stage.get(path))["state"] == "CANCELED"

        await wait_until(has_expired, WAIT_S, "the invoice's expiry", pause_s=0.5)
        assert await asyncio.to_thread(status) == 200


async def test_payments_in_flight_do_not_stop_other_calls(stage):
    """More of them than the backend has connections. Alice holds those that her channel has room for."""
    wanted = hashes("held", MAX_CALLERS + 6)
    invoices = [
        await stage.alice.call("invoice", amount_msat=1_000_000, hold=True, payment_hash=each.hex())
        for each in wanted
    ]

    async def pay(invoice):
        async with stage.ask(
            "POST", "/v2/router/send", json={"payment_request": invoice["bolt11"]}
        ) as response:
            return response.status, await response.read()

    async def all_begun():
        refused = [each.result() for each in calls if each.done() and b'"error"' in each.result()[1]]
        assert not refused
        return len((await stage.get("/v1/payments?include_incomplete=true"))["payments"]) == len(wanted)

    calls = [asyncio.create_task(pay(invoice)) for invoice in invoices]
    paying = asyncio.gather(*calls)
    await wait_until(all_begun, WAIT_S, "every payment")
    assert (await stage.post("/v1/invoices", value=1))["payment_request"]
    assert not paying.done()
    for each in wanted:
        await stage.alice.call("cancel", payment_hash=each.hex())
    assert {status for status, _ in await paying} == {200}
