"""LND's API over REST, asked as its clients ask, in front of a real cluster."""

import asyncio
import base64
import contextlib
import hashlib
import json
import time

import msgspec
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from lnd_rest_encoding import b64, lines, url64
from macaroon_caveats import narrowed
from msgspec.structs import replace
from protobuf_messages import messages

from lndapi.authorization import MAX_SUBSCRIPTIONS
from lndapi.codec.json_mapping import to_plain
from lndapi.errors import GrpcCode
from lndapi.fields import FieldRule
from lndapi.table import CALLS
from lnsim.process.waiting import wait_until
from node.bitcoin.addresses import address_of
from node.bitcoin.scripts import p2wpkh
from node.crypto.keys import public_key
from node.payment import invoice
from node.payment.bolt12 import pasted
from node.payment.payment_path import BlindedPaymentPath
from node.wire.features import Features

pytestmark = [pytest.mark.e2e, pytest.mark.asyncio(loop_scope="module")]

PREIMAGE = bytes(range(32))
PAYMENT_HASH = hashlib.sha256(PREIMAGE).digest()
URL_SAFE = str.maketrans("+/", "-_")


async def test_getinfo(stage):
    info = await stage.get("/v1/getinfo")
    assert info["identity_pubkey"] == stage.cluster.node_id
    assert info["chains"] == [{"chain": "bitcoin", "network": "regtest"}]
    assert info["version"].startswith("0.21")
    assert (info["num_active_channels"], info["num_peers"], info["synced_to_chain"]) == (1, 1, True)
    assert info["block_hash"] == await stage.cluster.chain.call("getbestblockhash")
    assert abs(int(info["best_header_timestamp"]) - time.time()) < 600


async def test_any_bytes_are_signed(stage):
    message = {"msg": b64(b"\xff\0")}
    signed = await stage.post("/v1/signmessage", **message)
    assert (await stage.post("/v1/verifymessage", **message, **signed))["pubkey"] == stage.cluster.node_id
    assert await stage.post("/v1/signmessage", **message, single_hash=True) != signed


async def test_a_subscriber_gets_the_blocks_that_it_missed(stage):
    async def blocks(count, **known):
        async with stage.ask("POST", "/v2/chainnotifier/register/blocks", json=known) as stream:
            return [json.loads(await stream.content.readline())["result"] for _ in range(count)]

    (tip,) = await blocks(1)
    await stage.cluster.mine(3)
    assert [each["height"] - tip["height"] for each in await blocks(3, **tip)] == [1, 2, 3]


async def test_channels_and_coins(stage):
    (channel,) = (await stage.get("/v1/channels"))["channels"]
    (known,) = await stage.cluster.api.call("channels")
    transaction = await stage.cluster.chain.call("getrawtransaction", known["funding_txid"], True)
    output = int(channel["channel_point"].rpartition(":")[2])
    assert channel["channel_point"].startswith(known["funding_txid"])
    assert round(transaction["vout"][output]["value"] * 100_000_000) == int(channel["capacity"]) == 2_000_000
    assert (channel["active"], channel["remote_pubkey"]) == (True, stage.alice.node_id)
    assert (await stage.get("/v1/channels?inactive_only=true"))["channels"] == []
    backup = (await stage.get("/v1/channels/backup"))["multi_chan_backup"]
    assert len(backup["chan_points"]) == 1
    assert len(base64.b64decode(backup["multi_chan_backup"])) > 100
    balance = await stage.get("/v1/balance/channels")
    assert balance["balance"] == channel["local_balance"]
    assert int((await stage.get("/v1/balance/blockchain"))["confirmed_balance"]) > 0
    assert (await stage.get("/v1/newaddress"))["address"].startswith("bcrt1")
    assert (await stage.get("/v1/channels/pending"))["pending_open_channels"] == []


async def test_an_invoice_is_created_paid_and_streamed(stage):
    async def told():
        """Paid invoices: those since an index, and then as they come."""
        async with stage.ask("GET", "/v1/invoices/subscribe?settle_index=1") as stream:
            while not (invoice := json.loads(await stream.content.readline())["result"])["settled"]:
                pass  # the subscription may be in time to hear that it was made
            return invoice

    telling = asyncio.create_task(told())
    made = await stage.post(
        "/v1/invoices",
        value_msat="5000500",
        memo="tea",
        expiry="600",
        r_preimage=b64(PREIMAGE),
        r_hash=b64(PAYMENT_HASH),
    )
    assert made["r_hash"] == b64(PAYMENT_HASH)
    path = f"/v1/invoice/{PAYMENT_HASH.hex()}"
    waiting = await stage.get(path)
    assert (waiting["state"], waiting["memo"], waiting["expiry"]) == ("OPEN", "tea", "600")
    assert waiting["r_preimage"] == b64(PREIMAGE)
    assert (await stage.get(path, role="readonly"))["r_preimage"] == ""  # not before it is paid for

    paid = await stage.alice.call("pay", bolt11=made["payment_request"], timeout_s=30)
    assert paid["status"] == "settled"
    seen = await stage.get(path)
    assert (seen["state"], seen["settled"], seen["amt_paid_msat"]) == ("SETTLED", True, "5000500")
    assert seen["r_preimage"] == b64(PREIMAGE)
    assert await telling == seen

    # who names the last index that it saw hears what came since
    since = f"?add_index={int(made['add_index']) - 1}&settle_index={int(seen['settle_index']) - 1}"
    async with stage.ask("GET", f"/v1/invoices/subscribe{since}") as stream:
        again = [json.loads(await stream.content.readline())["result"] for _ in range(2)]
    assert [each["r_hash"] for each in again] == [b64(PAYMENT_HASH)] * 2
    listed = await stage.get("/v1/invoices?reversed=true&num_max_invoices=1")
    assert [each["memo"] for each in listed["invoices"]] == ["tea"]


async def test_the_same_preimage_is_taken_once(stage):
    async with stage.ask("POST", "/v1/invoices", json={"r_preimage": b64(PREIMAGE)}) as response:
        assert (response.status, (await response.json())["code"]) == (500, 2)


async def test_an_invoice_with_a_description_hash(stage):
    made = await stage.post("/v1/invoices", value=1, description_hash=b64(PAYMENT_HASH))
    read = await stage.get(f"/v1/payreq/{made['payment_request']}")
    assert (read["description_hash"], read["num_satoshis"]) == (PAYMENT_HASH.hex(), "1")


async def test_paying(stage):
    asked = await stage.alice.call("invoice", amount_msat=7_000_000, description="coffee")
    order = {"payment_request": asked["bolt11"], "fee_limit_msat": 1_000, "timeout_seconds": 30}
    async with stage.ask("POST", "/v2/router/send", json=order) as response:
        *_, ended = await lines(response)
    payment = ended["result"]
    assert (payment["status"], payment["value_sat"], payment["fee_msat"]) == ("SUCCEEDED", "7000", "0")
    assert hashlib.sha256(bytes.fromhex(payment["payment_preimage"])).hexdigest() == asked["payment_hash"]

    async with stage.ask("GET", f"/v2/router/track/{url64(asked['payment_hash'])}") as response:
        assert [line["result"]["status"] for line in await lines(response)] == ["SUCCEEDED"]
    (listed,) = (await stage.get("/v1/payments"))["payments"]
    assert listed["payment_hash"] == asked["payment_hash"]

    # again: clients look for these words, and for a code that says that it has not failed
    async with stage.ask("POST", "/v2/router/send", json=order) as response:
        assert response.status == 409
        assert (await lines(response))[0]["error"]["message"] == "invoice is already paid"


async def test_a_payment_uses_the_given_outgoing_channel(stage):
    (channel,) = (await stage.get("/v1/channels"))["channels"]
    asked = await stage.alice.call("invoice", amount_msat=1_000)
    order = {"payment_request": asked["bolt11"], "no_inflight_updates": True}
    async with stage.ask("POST", "/v2/router/send", json={**order, "outgoing_chan_id": "5"}) as response:
        assert (await lines(response))[0]["result"]["failure_reason"] == "FAILURE_REASON_INSUFFICIENT_BALANCE"
    order["outgoing_chan_id"] = channel["chan_id"]
    async with stage.ask("POST", "/v2/router/send", json=order) as response:
        assert (await lines(response))[0]["result"]["status"] == "SUCCEEDED"

    ours = (await stage.post("/v1/invoices", value=5))["payment_request"]
    refused = await stage.post("/v2/router/send", payment_request=ours)
    assert refused["error"]["message"] == "self-payments not allowed"
    order |= {"payment_request": ours, "allow_self_payment": True}
    assert (await stage.post("/v2/router/send", **order))["result"][
        "failure_reason"
    ] == "FAILURE_REASON_NO_ROUTE"


async def blinded_invoice(stage, amount_msat, **changes):
    """Alice's, as LND writes them: signed by a key of its own, and without a payment secret."""
    offer = await stage.alice.call("createoffer", amount_msat=amount_msat, description="tea", blinded=False)
    issued = pasted.parse_invoice(
        (await stage.cluster.api.call("fetchinvoice", offer=offer["bolt12"]))["bolt12"], ""
    )
    made = invoice.Bolt11Invoice(
        network="regtest",
        timestamp_s=issued.fields.invoice_created_at,
        node_id=public_key(PREIMAGE),
        amount_msat=amount_msat,
        payment_hash=issued.payment_hash,
        payment_secret=b"",
        description="tea",
        features=Features(sum(1 << bit for bit in (8, 15, 17, 25, 262))),
        blinded_paths=tuple(
            BlindedPaymentPath(path, replace(info, **changes)) for path, info in issued.paths
        ),
    )
    return invoice.encode(made, PREIMAGE)


async def test_an_invoice_with_blinded_paths_is_decoded_and_paid(stage):
    text = await blinded_invoice(stage, 6_000_000)
    read = await stage.get(f"/v1/payreq/{text}")
    (path,) = read["blinded_paths"]
    assert path["blinded_path"]["introduction_node"] == b64(bytes.fromhex(stage.alice.node_id))
    assert (read["destination"], read["num_msat"]) == (public_key(PREIMAGE).hex(), "6000000")
    assert (read["features"]["262"]["is_known"], read["payment_addr"]) == (True, b64(bytes(32)))

    order = {"payment_request": text, "payment_addr": read["payment_addr"], "no_inflight_updates": True}
    paid = (await stage.post("/v2/router/send", **order, max_shard_size_msat=3_000_000))["result"]
    assert (paid["status"], paid["value_msat"], paid["payment_request"]) == ("SUCCEEDED", "6000000", text)
    ends = [each["route"]["hops"][-1] for each in paid["htlcs"]]
    assert [(each["pub_key"], each["total_amt_msat"], each["mpp_record"]) for each in ends] == [
        (read["destination"], "6000000", None)
    ] * 2
    assert (await stage.post("/v2/router/send", **order))["error"]["message"] == "invoice is already paid"


async def test_blinded_paths_above_the_limits_are_no_route(stage):
    """Clients learn that a payment has failed from its status: after an error, they keep it pending."""
    for terms, limit in (({"fee_base_msat": 2_000}, {"fee_limit_msat": 1_999}), ({}, {"cltv_limit": 30})):
        order = {
            "payment_request": await blinded_invoice(stage, 1_000_000, **terms),
            "no_inflight_updates": True,
        }
        answer = await stage.post("/v2/router/send", **order, **limit)
        assert answer.get("result", answer)["failure_reason"] == "FAILURE_REASON_NO_ROUTE", answer
        async with stage.ask(
            "GET", f"/v2/router/track/{url64(answer['result']['payment_hash'])}"
        ) as response:
            assert [line["result"]["status"] for line in await lines(response)] == ["FAILED"]


async def test_keysend(stage):
    secret = b"\12" * 32
    order = {
        "dest": b64(bytes.fromhex(stage.alice.node_id)),
        "amt": 3,
        "payment_hash": b64(hashlib.sha256(secret).digest()),
        "dest_custom_records": {"5482373484": b64(secret)},
        "no_inflight_updates": True,
    }
    async with stage.ask("POST", "/v2/router/send", json=order) as response:
        assert (await lines(response))[0]["result"]["payment_preimage"] == secret.hex()
    async with stage.ask("POST", "/v2/router/send", json=order) as response:
        assert (await lines(response))[0]["error"]["message"] == "invoice is already paid"


async def test_a_payment_that_fails(stage):
    asked = await stage.alice.call("invoice", amount_msat=1_900_000_000)
    order = {"payment_request": asked["bolt11"], "no_inflight_updates": True}
    async with stage.ask("POST", "/v2/router/send", json=order) as response:
        (ended,) = await lines(response)
    assert ended["result"]["status"] == "FAILED"
    assert ended["result"]["failure_reason"] != "FAILURE_REASON_NONE"
    async with stage.ask("GET", f"/v2/router/track/{url64('00' * 32)}") as response:
        assert response.status == 404
        assert (await lines(response))[0]["error"]["message"] == "payment isn't initiated"


async def test_send_to_route(stage):
    """As nutshell pays a part of a sum: it asks for a route, adds of which invoice this is, and sends along it."""
    asked = await stage.alice.call("invoice", amount_msat=3_000_000)
    read = await stage.get(f"/v1/payreq/{asked['bolt11']}")
    limit = {"fee_limit": {"fixed_msat": "1000"}, "use_mission_control": True}

    async def sent(secret):
        (route,) = (await stage.post(f"/v1/graph/routes/{stage.alice.node_id}/3000", **limit))["routes"]
        route["hops"][-1]["mpp_record"] = {"payment_addr": secret, "total_amt_msat": 3_000_000}
        payment_hash = b64(bytes.fromhex(asked["payment_hash"]))
        return await stage.post("/v2/router/route/send", payment_hash=payment_hash, route=route)

    refused = await sent(b64(bytes(32)))
    assert refused["status"] == "FAILED"
    assert refused["failure"]["code"] == "INCORRECT_OR_UNKNOWN_PAYMENT_DETAILS"
    assert (await sent(read["payment_addr"]))["status"] == "SUCCEEDED"
    assert (await stage.alice.call("received", payment_hash=asked["payment_hash"]))["paid"]
    nowhere = await stage.get(f"/v1/graph/routes/{stage.alice.node_id}/1999999")
    assert nowhere["message"] == "insufficient local balance"


async def test_build_route(stage):
    (channel,) = (await stage.get("/v1/channels"))["channels"]
    asked = {"amt_msat": "3000000", "final_cltv_delta": 40, "outgoing_chan_id": channel["chan_id"]}
    nodes, secret = [b64(bytes.fromhex(stage.alice.node_id))], b64(bytes(32))
    made = await stage.post("/v2/router/route", hop_pubkeys=nodes, payment_addr=secret, **asked)
    (hop,) = made["route"]["hops"]
    assert (hop["pub_key"], hop["amt_to_forward_msat"]) == (stage.alice.node_id, "3000000")
    assert hop["mpp_record"] == {"payment_addr": secret, "total_amt_msat": "3000000"}
    nowhere = await stage.post("/v2/router/route", hop_pubkeys=[*nodes, b64(b"\2" * 33)], **asked)
    assert nowhere["message"] == "no matching outgoing channel available for node index 1"


async def test_a_channel_takes_no_forwards_for_a_while(stage):
    (channel,) = (await stage.get("/v1/channels"))["channels"]
    txid, output = channel["channel_point"].split(":")
    place = {"funding_txid_str": txid, "output_index": int(output)}
    for action, disabled in (("DISABLE", True), ("AUTO", False)):
        assert await stage.post("/v2/router/updatechanstatus", chan_point=place, action=action) == {}
        (terms,) = (await stage.cluster.api.call("fees"))["channels"]
        assert terms["disabled"] is disabled


async def test_an_address_is_listed_with_its_path_and_key(stage):
    address = (await stage.get("/v1/newaddress"))["address"]
    accounts = (await stage.get("/v2/wallet/addresses"))["account_with_addresses"]
    ((account, found),) = (
        (a, each) for a in accounts for each in a["addresses"] if each["address"] == address
    )
    assert found["derivation_path"].startswith(f"{account['derivation_path']}/0/")
    assert address_of(p2wpkh(base64.b64decode(found["public_key"])), "regtest") == address


async def test_a_bad_fallback_address_is_refused_in_lnds_words(stage):
    refusal = await stage.post("/v1/invoices", fallback_addr="hello")
    assert refusal["message"] == "invalid fallback address: decoded address is of unknown format"


async def test_transaction_fee_estimate(stage):
    asked = await stage.get("/v2/wallet/estimatefee/6")
    assert int(asked["sat_per_kw"]) >= int(asked["min_relay_fee_sat_per_kw"]) == 253


async def test_a_fee_policy_is_set_and_read_back(stage):
    (channel,) = (await stage.get("/v1/channels"))["channels"]
    txid, output = channel["channel_point"].split(":")
    wanted = {"base_fee_msat": "7", "fee_rate_ppm": 321, "time_lock_delta": 77}
    place = {"funding_txid_str": txid, "output_index": int(output)}
    assert await stage.post("/v1/chanpolicy", chan_point=place, **wanted) == {"failed_updates": []}
    (seen,) = (await stage.get("/v1/fees"))["channel_fees"]
    assert (seen["chan_id"], seen["base_fee_msat"], seen["fee_per_mil"]) == (channel["chan_id"], "7", "321")
    assert await stage.post("/v1/chanpolicy", **{"global": True, **wanted, "fee_rate_ppm": 322}) == {
        "failed_updates": []
    }
    (seen,) = (await stage.get("/v1/fees"))["channel_fees"]
    assert seen["fee_per_mil"] == "322"
    assert (await stage.post("/v1/switch", start_time="0"))["forwarding_events"] == []


async def test_hold_invoices(stage):
    secret = b"\7" * 32
    payment_hash = hashlib.sha256(secret).digest()
    made = await stage.post("/v2/invoices/hodl", hash=b64(payment_hash), value=500)
    async with stage.ask("GET", f"/v2/invoices/subscribe/{url64(payment_hash.hex())}") as stream:
        paying = asyncio.create_task(stage.alice.call("pay", bolt11=made["payment_request"], timeout_s=30))
        states = [json.loads(await stream.content.readline())["result"]["state"] for _ in range(2)]
        assert states == ["OPEN", "ACCEPTED"]
        assert await stage.post("/v2/invoices/settle", preimage=b64(secret)) == {}
        assert [line["result"]["state"] for line in await lines(stream)] == ["SETTLED"]
    assert (await paying)["status"] == "settled"

    other = await stage.post("/v2/invoices/hodl", hash=b64(b"\10" * 32), value=500)
    assert await stage.post("/v2/invoices/cancel", payment_hash=b64(b"\10" * 32)) == {}
    assert (await stage.get(f"/v2/invoices/lookup?payment_hash={url64('08' * 32)}"))["state"] == "CANCELED"
    assert (await stage.alice.call("pay", bolt11=other["payment_request"], timeout_s=30))[
        "status"
    ] == "failed"


async def test_errors_about_peers_have_lnds_words(stage):
    address = {"pubkey": stage.alice.node_id, "host": stage.alice.address}
    async with stage.ask("POST", "/v1/peers", json={"addr": address}) as response:
        assert "already connected" in (await response.json())["message"]
    unknown = {"node_pubkey_string": "02" + "11" * 32, "local_funding_amount": "100000"}
    async with stage.ask("POST", "/v1/channels", json=unknown) as response:
        assert (await response.json())["message"].endswith("is not online")  # BTCPay reads that


async def test_a_channel_opens_and_closes(stage):
    """Told as it happens, over a minute of blocks."""
    order = {"node_pubkey_string": stage.alice.node_id, "local_funding_amount": "300000", "private": True}
    async with stage.ask("POST", "/v1/channels/stream", json=order) as stream:
        pending = json.loads(await stream.content.readline())["result"]["chan_pending"]
        await stage.cluster.mine(6)
        point = json.loads(await stream.content.readline())["result"]["chan_open"]["channel_point"]
    assert (point["funding_txid_bytes"], point["output_index"]) == (pending["txid"], pending["output_index"])
    txid = base64.b64decode(pending["txid"])[::-1].hex()
    (ours,) = (await stage.get("/v1/channels?private_only=true"))["channels"]
    assert ours["channel_point"] == f"{txid}:{point['output_index']}"

    async with stage.ask("DELETE", f"/v1/channels/{txid}/{point['output_index']}") as stream:
        closing = json.loads(await stream.content.readline())["result"]["close_pending"]["txid"]
        (waiting,) = (await stage.get("/v1/channels/pending"))["waiting_close_channels"]
        assert waiting["closing_txid"] == base64.b64decode(closing)[::-1].hex()
        assert waiting["channel"]["channel_point"] == ours["channel_point"]


@pytest.mark.parametrize(
    ("method", "path", "body", "status", "named"),
    [
        ("GET", "/v1/channels?active_only.x=1", None, 400, "active_only: has no fields"),
        ("GET", "/v1/channels?activeOnly=maybe", None, 400, "active_only: true or false"),
        ("POST", "/v1/invoices", {"amount": 5}, 400, "amount: this call has no such field"),
        ("GET", "/v1/getinfo/", None, 404, "Not Found"),
        ("POST", "/v1/getinfo", None, 501, "Method Not Allowed"),
        ("POST", "/v2/router/htlcinterceptor", {}, 501, "HtlcInterceptor streams both ways"),
        ("POST", "/v2/router/send?amp=1", {}, 501, "amp: "),
        ("POST", "/v2/router/send?first_hop_custom_records[70000]=AA", {}, 501, "first_hop_custom_records: "),
    ],
)
async def test_what_lnd_would_refuse_or_honour_is_not_ignored(stage, method, path, body, status, named):
    async with stage.ask(method, path, json=body) as response:
        answer = await response.json()
    assert response.status == status
    assert answer.get("error", answer)["message"].startswith(named)


async def test_keys_that_lnd_ignores_are_ignored_and_logged_once(stage):
    for method, path, body in (
        ("GET", "/v1/payments?pending_only=True", None),  # as BTCPay Server asks
        ("GET", "/v1/payments?pending_only=False&pending_only[a]=1&b.c=s3cret", None),
        ("GET", "/v1/getinfo", {"in_body": 1}),
        ("POST", "/v1/invoices?in_query=5", {}),
    ):
        async with stage.ask(method, path, json=body) as response:
            assert response.status == 200, path
    lines = [line for line in stage.log.splitlines() if "unknown_key_ignored" in line]
    counts = [sum(key in line for line in lines) for key in ("pending_only", "in_body", "in_query", "s3cret")]
    assert counts == [2, 1, 1, 0]


async def test_a_variable_of_a_path_may_be_empty(stage):
    """BTCPay Server leaves it out, and gives the hash in the query."""
    made = await stage.post("/v1/invoices", value=21)
    found = await stage.get(f"/v1/invoice/?r_hash={made['r_hash'].translate(URL_SAFE)}")
    assert found["payment_request"] == made["payment_request"]


async def test_a_message_is_signed_with_an_address(stage):
    text = base64.b64encode(b"pay my offer").decode()
    addresses = [(await stage.get(f"/v1/newaddress?type={kind}"))["address"] for kind in (0, 4)]
    for address in addresses:
        signed = await stage.post("/v2/wallet/address/signmessage", addr=address, msg=text)
        for claimed in addresses:
            found = await stage.post("/v2/wallet/address/verifymessage", addr=claimed, msg=text, **signed)
            assert found["valid"] == (claimed == address)
    other = (await stage.alice.call("newaddress"))["address"]
    assert "not this wallet's" in (await stage.post("/v2/wallet/address/signmessage", addr=other))["message"]


def websocket(stage, path, role="admin"):
    return stage.session.ws_connect(
        stage.rest + path, headers={"Grpc-Metadata-Macaroon": stage.macaroon(role)}
    )


async def test_a_websocket_takes_a_request_and_streams_the_answers(stage):
    """As Zeus uses them; a browser gives its macaroon as a subprotocol."""
    protocol = f"Grpc-Metadata-Macaroon+{stage.macaroon('invoice')}"
    async with stage.session.ws_connect(
        f"{stage.rest}/v1/invoices?method=POST", protocols=[protocol]
    ) as socket:
        await socket.send_json({"value": 21})
        (made,) = [each.json() async for each in socket]
        assert socket.protocol == protocol
    async with websocket(
        stage, f"/v2/invoices/subscribe/{made['r_hash'].translate(URL_SAFE)}?method=GET"
    ) as socket:
        for _ in range(3):
            await socket.send_str("{}")
        assert (await socket.receive_json())["result"]["state"] == "OPEN"
        await stage.alice.call("pay", bolt11=made["payment_request"])
        assert [each.json()["result"]["state"] async for each in socket] == ["SETTLED"]
    invoice = await stage.alice.call("invoice", amount_msat=21_000)
    async with websocket(stage, "/v2/router/send?method=POST") as socket:
        await socket.send_json({"payment_request": invoice["bolt11"], "timeout_seconds": 30})
        assert [each.json()["result"]["status"] async for each in socket][-1] == "SUCCEEDED"


@pytest.mark.parametrize(
    ("path", "role", "sent", "said"),
    [
        ("/v1/invoices?method=POST", "readonly", "{}", "permission denied"),
        ("/v1/invoices?method=POST", "admin", "tea", "the body is no JSON"),
        ("/v1/nothing", "admin", "{}", "Not Found"),
        ("/v2/router/htlcinterceptor?method=POST", "admin", '{"action": "FAIL"}', "incoming_circuit_key"),
    ],
)
async def test_a_websocket_ends_with_its_error(stage, path, role, sent, said):
    async with websocket(stage, path, role) as socket:
        await socket.send_str(sent)
        (answer,) = [each.json() async for each in socket]
    assert answer.get("error", answer)["message"].startswith(said)


async def test_a_subscription_may_repeat_the_body_that_made_its_invoice(stage):
    """As RTL's does."""
    body = {"memo": "tea", "value": 500, "private": True, "expiry": 600, "is_amp": False}
    made = await stage.post("/v1/invoices", **body)
    path = f"/v2/invoices/subscribe/{made['r_hash'].translate(URL_SAFE)}"
    async with stage.ask("GET", path, json=body) as stream:
        assert json.loads(await stream.content.readline())["result"]["state"] == "OPEN"


async def test_what_each_default_macaroon_authorizes(stage):
    async def refusal(method, path, role):
        async with stage.ask(method, path, role=role, json={}) as response:
            return (await response.json()).get("message")

    assert await refusal("GET", "/v1/getinfo", "readonly") is None
    assert await refusal("POST", "/v1/invoices", "readonly") == "permission denied"
    assert await refusal("POST", "/v1/invoices", "invoice") is None
    assert await refusal("GET", "/v1/getinfo", "invoice") == "permission denied"
    assert await refusal("POST", "/v2/router/send", "invoice") == "permission denied"
    assert await refusal("POST", "/v1/macaroon", "readonly") == "permission denied"


async def test_a_wrong_macaroon_is_answered_after_a_delay(stage):
    wrong = stage.macaroon()[:-8] + "00000000"
    begun_s = time.monotonic()
    assert "signature mismatch" in (await stage.get("/v1/getinfo", macaroon=wrong))["message"]
    assert time.monotonic() - begun_s >= 1
    assert (await stage.get("/v1/getinfo", macaroon=""))["message"] == "expected 1 macaroon, got 0"
    assert (await stage.get("/v1/state", macaroon=""))["state"] == "SERVER_ACTIVE"
    assert "wrong_macaroon" in stage.log
    assert wrong not in stage.log


async def test_a_macaroon_for_one_call_is_baked_checked_and_revoked(stage):
    wanted = [{"entity": "uri", "action": "/lnrpc.Lightning/GetInfo"}]
    baked = (await stage.post("/v1/macaroon", permissions=wanted, root_key_id=5))["macaroon"]
    assert (await stage.get("/v1/getinfo", macaroon=baked))["identity_pubkey"]
    assert (await stage.get("/v1/graph/info", macaroon=baked))["message"] == "permission denied"
    check = {"macaroon": url64(baked), "check_default_perms_from_full_method": True}
    for method, valid in (("GetInfo", True), ("ListPeers", None)):
        answer = await stage.post(
            "/v1/macaroon/checkpermissions", fullMethod=f"/lnrpc.Lightning/{method}", **check
        )
        assert answer.get("valid") is valid
    assert await stage.get("/v1/macaroon/ids") == {"root_key_ids": ["0", "5"]}
    async with stage.ask("DELETE", "/v1/macaroon/5") as response:
        assert await response.json() == {"deleted": True}
    assert "root key with id 5" in (await stage.get("/v1/getinfo", macaroon=baked))["message"]


async def test_an_ip_caveat_does_not_trust_a_header(stage):
    async def status(host):
        locked = narrowed(bytes.fromhex(stage.macaroon()), f"ipaddr {host}".encode())
        headers = {"Grpc-Metadata-macaroon": locked.hex(), "X-Forwarded-For": "127.0.0.9"}
        async with stage.session.get(f"{stage.rest}/v1/getinfo", headers=headers) as response:
            return response.status

    assert (await status("127.0.0.1"), await status("127.0.0.9")) == (200, 500)


async def test_subscriptions_leave_room_for_others(stage):
    """One client opens more than there may be: the last ones are told so, and all else is answered."""
    async with contextlib.AsyncExitStack() as streams:
        made = await stage.post("/v1/invoices", value=1)
        place = f"/v1/invoices/subscribe?add_index={int(made['add_index']) - 1}"
        opened = [
            await streams.enter_async_context(stage.ask("GET", place)) for _ in range(MAX_SUBSCRIPTIONS)
        ]
        assert {stream.status for stream in opened} == {200}
        async with stage.ask("GET", place) as refused:
            assert refused.status == 429
        assert (await stage.get("/v1/getinfo"))["identity_pubkey"]
        async with stage.ask("GET", f"/v2/invoices/subscribe/{made['r_hash'].translate(URL_SAFE)}") as watch:
            assert watch.status == 200
        for stream in opened:
            stream.close()

    async def room():
        async with stage.ask("GET", place) as stream:
            return stream.status == 200

    await wait_until(room, 60, "places that are given back")


async def test_a_client_that_leaves_a_silent_stream_is_forgotten(stage):
    """More of them than there are places, one after the other."""
    for _ in range(MAX_SUBSCRIPTIONS + 20):
        with pytest.raises(asyncio.TimeoutError):
            async with asyncio.timeout(0.01), stage.ask("GET", "/v2/router/payments"):
                pass
    async with stage.ask("GET", "/v1/invoices/subscribe?add_index=1") as stream:
        assert stream.status == 200


JUNK = st.recursive(
    st.one_of(st.none(), st.booleans(), st.integers(), st.floats(allow_nan=False), st.text()),
    lambda inner: st.one_of(st.lists(inner, max_size=3), st.dictionaries(st.text(), inner, max_size=3)),
    max_leaves=5,
)


def bodies(call):
    """Random messages of the declared type, here and there with something else in place of a field."""
    drawn = []

    @settings(max_examples=25, database=None, suppress_health_check=list(HealthCheck))
    @given(st.data())
    def draw(data):
        fields = to_plain(
            data.draw(messages(call.request, lambda path: call.fields.rule(path)[0] is not FieldRule.REFUSE))
        )
        for name in data.draw(st.sets(st.sampled_from(sorted(fields)), max_size=2)) if fields else ():
            fields[name] = data.draw(JUNK)
        drawn.append(msgspec.json.encode(fields))

    draw()
    return drawn


async def test_every_call_takes_whatever_it_is_asked(stage):
    async def answered(call, body):
        (method, path), *_ = call.places
        path = path.replace("{", "").replace("}", "")
        try:
            async with (
                asyncio.timeout(2 if call.streams else 30),
                stage.ask(method, path, data=body) as response,
            ):
                said = await response.text() if response.status == 500 else ""
                assert f'"code":{GrpcCode.INTERNAL},' not in said, (call.name, body, said)
        except TimeoutError:
            assert call.streams, (call.name, body)

    for call in CALLS:
        if call.places:  # what clients say one after the other is for gRPC alone
            drawn = await asyncio.to_thread(bodies, call)  # the loop has to notice idle connections closing
            await asyncio.gather(*(answered(call, body) for body in drawn))
    assert "Traceback" not in stage.log
    assert '"level": "error"' not in stage.log


async def test_the_backend_comes_back(stage):
    """What a client reads ends meanwhile, and goes on from where it was; the process itself stays."""
    made = await stage.post("/v1/invoices", value=10, memo="before")
    place = f"/v1/invoices/subscribe?add_index={int(made['add_index']) - 1}"
    async with stage.ask("GET", place) as stream:
        assert json.loads(await stream.content.readline())["result"]["memo"] == "before"
        stage.cluster.supervisor.children["backend"].kill()
        (ended,) = await lines(stream)
    assert ended["error"]["code"] == 14

    async def answers():
        async with stage.ask("GET", "/v1/getinfo") as response:
            assert response.status in (200, 503)
            return response.status == 200

    await wait_until(answers, 60, "the backend")
    await stage.post("/v1/invoices", value=11, memo="after")
    async with stage.ask("GET", place) as stream:
        heard = [json.loads(await stream.content.readline())["result"]["memo"] for _ in range(2)]
    assert heard == ["before", "after"]
