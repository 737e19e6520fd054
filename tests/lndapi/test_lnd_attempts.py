"""Payments over REST, HTLC by HTLC, in front of a real cluster. tests/lndapi/story compares the same calls with LND."""

import asyncio
import base64
import json

import pytest
from lnd_rest_encoding import b64, lines, url64

from lnsim.process.waiting import wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.asyncio(loop_scope="module")]


async def result(stream):
    return json.loads(await stream.content.readline())["result"]


async def test_two_given_parts_are_one_payment_that_keeps_its_index(stage):
    made = await stage.alice.call("invoice", amount_msat=50_000, hold=True)
    read = await stage.get(f"/v1/payreq/{made['bolt11']}")
    (route,) = (await stage.get(f"/v1/graph/routes/{stage.alice.node_id}/25?final_cltv_delta=200"))["routes"]
    route["hops"][0]["mpp_record"] = {"payment_addr": read["payment_addr"], "total_amt_msat": "50000"}
    part = {"payment_hash": url64(made["payment_hash"]), "route": route}
    parts = [asyncio.create_task(stage.post("/v2/router/route/send", **part)) for _ in range(2)]

    async def is_held():
        assert [each.result() for each in parts if each.done()] == []
        return (await stage.alice.call("received", payment_hash=made["payment_hash"]))["state"] == "held"

    await wait_until(is_held, 60, "both parts")
    assert "exceeds payment amount" in (await stage.post("/v2/router/route/send", **part))["message"]
    (before,) = (await stage.get("/v1/payments?include_incomplete=true"))["payments"]
    await stage.alice.call("settle", preimage=made["preimage"])
    assert [each["status"] for each in await asyncio.gather(*parts)] == ["SUCCEEDED"] * 2
    (after,) = (await stage.get("/v1/payments"))["payments"]
    assert (after["payment_index"], after["value_msat"], len(after["htlcs"])) == (
        before["payment_index"],
        "50000",
        2,
    )


async def test_a_probe_shows_in_htlc_events_and_mission_control(stage):
    await stage.post("/v2/router/mc/reset")
    invoice = (await stage.alice.call("invoice", amount_msat=7_000))["bolt11"]
    async with stage.ask("GET", "/v2/router/htlcevents") as events:
        assert "subscribed_event" in await result(events)
        fee = await stage.post("/v2/router/route/estimatefee", payment_request=invoice)
        offered, failed = await result(events), await result(events)
    assert (fee["failure_reason"], fee["routing_fee_msat"]) == ("FAILURE_REASON_NONE", "0")
    assert offered["forward_event"]["info"]["outgoing_timelock"] == int(fee["time_lock_delay"])
    assert (failed["event_type"], failed["forward_fail_event"]) == ("SEND", {})
    (pair,) = (await stage.get("/v2/router/mc"))["pairs"]
    assert (base64.b64decode(pair["node_to"]).hex(), pair["history"]["success_amt_msat"]) == (
        stage.alice.node_id,
        "7000",
    )


async def test_an_invoice_is_not_overpaid_and_a_default_route_has_80_blocks(stage):
    invoice = (await stage.alice.call("invoice", amount_msat=10_000))["bolt11"]
    async with stage.ask("POST", "/v2/router/send", json={"payment_request": invoice, "amt": 20}) as response:
        assert "must not be specified" in (await lines(response))[0]["error"]["message"]
    path, height = (
        f"/v1/graph/routes/{stage.alice.node_id}/10",
        (await stage.get("/v1/getinfo"))["block_height"],
    )
    (route,) = (await stage.post(path, fee_limit={"fixed_msat": str(2**63 - 1)}))["routes"]
    assert route["total_time_lock"] == height + 80
    pair = {"from": b64(bytes.fromhex(stage.cluster.node_id)), "to": b64(bytes.fromhex(stage.alice.node_id))}
    assert (await stage.post(path, ignored_pairs=[pair]))["message"] == "unable to find a path to destination"


async def test_a_route_query_takes_the_single_first_hop_of_older_clients(stage):
    (channel,) = (await stage.get("/v1/channels"))["channels"]
    path, ours = f"/v1/graph/routes/{stage.alice.node_id}/25", channel["chan_id"]
    (route,) = (await stage.post(path, outgoing_chan_id=ours))["routes"]
    assert route["hops"][0]["chan_id"] == ours
    assert "routes" not in await stage.post(path, outgoing_chan_id="5")
    both = await stage.post(path, outgoing_chan_id=ours, outgoing_chan_ids=[ours])
    assert "mutually exclusive" in both["message"]
