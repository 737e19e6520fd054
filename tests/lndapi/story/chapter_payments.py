"""Routes, payments, mission control, invoices and forwards."""

import base64

KEYSEND = 5482373484
NOBODY = bytes.fromhex("0279be667ef9dcbbac55a06295ce870b07029bfcdb2dce28d959f2815b16f81798")
ADDRESS = "mk2QpYatsKicvFVuTAQLBryyccRXMUaGHP"

UNORDERED = {"pairs"}


async def tell(story):
    policy = {"base_fee_msat": 1_000, "fee_rate_ppm": 200, "time_lock_delta": 80}
    await story.me.call("UpdateChannelPolicy", **policy, **{"global": True})
    for node in (story.alice, story.bob):
        for channel in (story.to_alice, story.to_bob):
            await story.until(node, "GetChanInfo", _has_the_policy, chan_id=channel["chan_id"])
    for part in (_routes, _payments, _refused_payments, _given_routes, _mission_control, _history):
        await part(story)
    for part in (_invoices, _hold_invoices, _forwards, _interceptor, _private_channel):
        await part(story)


def _has_the_policy(edge):
    policies = edge["node1_policy"], edge["node2_policy"]
    return all((each["fee_rate_milli_msat"], each["time_lock_delta"]) == ("200", 80) for each in policies)


async def _invoice(node, sat, **more):
    return (await node.call("AddInvoice", value=sat, **more))["payment_request"]


async def _at_rest(story):
    for node in story.nodes:
        await story.until(
            node, "ListChannels", lambda found: not any(c["pending_htlcs"] for c in found["channels"])
        )


async def _routes(story):
    me, alice, bob = story.nodes
    to_alice, to_bob = story.to_alice["chan_id"], story.to_bob["chan_id"]
    hint = {"node_id": bob.id, "chan_id": 7 << 40, "fee_base_msat": 5, "cltv_expiry_delta": 50}
    backwards = {"channel_id": to_bob, "direction_reverse": me.id > bob.id}
    for label, fields in {
        "plain": {},
        "ignored pair": {"ignored_pairs": [{"from": me.key, "to": bob.key}]},
        "ignored edge": {"ignored_edges": [backwards]},
        "ignored node": {"ignored_nodes": [alice.key], "outgoing_chan_ids": [to_alice]},
        "outgoing channel": {"outgoing_chan_ids": [to_alice], "final_cltv_delta": 30},
        "unknown outgoing channel": {"outgoing_chan_ids": [5]},
        "last hop": {"last_hop_pubkey": alice.key, "dest_custom_records": {70_001: b"hi"}},
        "fee limit": {"last_hop_pubkey": alice.key, "fee_limit": {"fixed_msat": 1_199}},
        "huge fee limit": {"fee_limit": {"fixed_msat": (2**53 - 1) * 1_000}},
        "CLTV limit": {"last_hop_pubkey": alice.key, "cltv_limit": 159},
        "CLTV limit just met": {"last_hop_pubkey": alice.key, "cltv_limit": 160},
        "CLTV limit too low": {"cltv_limit": 80},
        "CLTV limit too high": {"cltv_limit": 3_000},
        "another source": {"source_pub_key": alice.id},
        "circle": {"pub_key": me.id, "outgoing_chan_ids": [to_alice], "last_hop_pubkey": bob.key},
        "hint": {"pub_key": NOBODY.hex(), "route_hints": [{"hop_hints": [hint]}]},
        "nobody": {"pub_key": NOBODY.hex()},
        "short key": {"pub_key": "02ab"},
        "no hex": {"pub_key": "zz"},
        "too much": {"amt": 50_000_000},
        "both units": {"amt_msat": 5},
        "time preference": {"time_pref": 2},
        "low record": {"dest_custom_records": {5: b"x"}},
    }.items():
        await story.step(f"route, {label}", "QueryRoutes", **{"pub_key": bob.id, "amt": 1_000} | fields)
    for label, fields in {
        "plain": {"payment_addr": bytes(range(32))},
        "least amount": {"amt_msat": 0},
        "circle": {
            "hop_pubkeys": [alice.key, bob.key, me.key],
            "outgoing_chan_id": to_alice,
            "final_cltv_delta": 144,
        },
        "wrong channel": {"outgoing_chan_id": to_bob},
        "gap": {"hop_pubkeys": [alice.key, NOBODY]},
        "no hops": {"hop_pubkeys": []},
    }.items():
        order = {"amt_msat": 2_000_000, "hop_pubkeys": [alice.key, bob.key]} | fields
        await story.step(f"built, {label}", "BuildRoute", **order)
    await story.step("fee to a node", "EstimateRouteFee", dest=bob.key, amt_sat=1_000)
    await story.step("fee to nobody", "EstimateRouteFee", dest=NOBODY, amt_sat=1_000)
    await story.step("fee of nothing", "EstimateRouteFee")
    await story.step(
        "fee by a probe", "EstimateRouteFee", payment_request=await _invoice(bob, 1_000), timeout=30
    )


async def _payments(story):
    me, alice, bob = story.nodes
    via_alice = {"outgoing_chan_ids": [story.to_alice["chan_id"]], "fee_limit_sat": 100}
    everything, events = (
        story.stream("TrackPayments", no_inflight_updates=True),
        story.stream("SubscribeHtlcEvents"),
    )
    story.record("subscribed to HTLC events", await events.take(1))
    request = await _invoice(bob, 5_000, r_preimage=story.secret("first")[0])
    story.record("payment", await story.stream("SendPaymentV2", payment_request=request, **via_alice).take())
    story.record("all payments", await everything.take(1))
    story.record("events of a payment", await events.take(2))
    await story.step("paid twice", "SendPaymentV2", payment_request=request)
    await story.step("tracked", "TrackPaymentV2", payment_hash=story.secret("first")[1])
    await story.step("tracked, unknown", "TrackPaymentV2", payment_hash=bytes(32))
    preimage, payment_hash = story.secret("keysend")
    keysend = {"payment_hash": payment_hash, "dest_custom_records": {KEYSEND: preimage, 34349334: b"hello"}}
    circle = {"allow_self_payment": True, "last_hop_pubkey": bob.key, **via_alice}
    for label, fields in {
        "keysend": {"dest": bob.key, "amt": 700, **keysend, **via_alice},
        "probe": {"dest": bob.key, "amt": 800, "payment_hash": story.secret("probe")[1], **via_alice},
        "any amount": {"payment_request": await _invoice(alice, 0), "amt_msat": 900_500},
        "shards": {"payment_request": await _invoice(alice, 60_000), "max_shard_size_msat": 30_000_000},
        "last hop": {
            "payment_request": await _invoice(bob, 1_100),
            "last_hop_pubkey": alice.key,
            "fee_limit_sat": 5,
        },
        "circle": {"payment_request": await _invoice(me, 1_200), **circle},
        "no fee allowed": {"payment_request": await _invoice(bob, 1_300), **via_alice, "fee_limit_sat": 0},
        "CLTV limit": {"payment_request": await _invoice(bob, 1_400), "cltv_limit": 100, **via_alice},
        "too much": {"payment_request": await _invoice(bob, 9_000_000)},
    }.items():
        await story.step(f"payment, {label}", "SendPaymentV2", **fields)
        await _at_rest(story)
    preimage, payment_hash = story.secret("held by alice")
    request = (await alice.call("AddHoldInvoice", value=1_500, hash=payment_hash))["payment_request"]
    paying = story.stream("SendPaymentV2", payment_request=request, no_inflight_updates=True)
    await story.until(
        alice, "LookupInvoiceV2", lambda found: found["state"] == "ACCEPTED", payment_hash=payment_hash
    )
    tracking = story.stream("TrackPaymentV2", payment_hash=payment_hash)
    story.record("tracked in flight", await tracking.take(1))
    await story.step("paid while in flight", "SendPaymentV2", payment_request=request)
    await story.step("deleted while in flight", "DeletePayment", payment_hash=payment_hash)
    await alice.call("SettleInvoice", preimage=preimage)
    story.record("tracked to its end", await tracking.take())
    story.record("held payment", await paying.take())


async def _refused_payments(story):
    request, to_bob = await _invoice(story.bob, 1_000), {"dest": story.bob.key, "payment_hash": bytes(32)}
    for label, fields in {
        "nothing": {},
        "an amount besides": {"payment_request": request, "amt": 2_000},
        "no amount": {"payment_request": await _invoice(story.bob, 0)},
        "dest besides": {"payment_request": request, "dest": story.bob.key},
        "delta besides": {"payment_request": request, "final_cltv_delta": 50},
        "both fee limits": {"payment_request": request, "fee_limit_sat": 1, "fee_limit_msat": 1},
        "small shards": {"payment_request": request, "max_shard_size_msat": 1_000, "max_parts": 2},
        "low CLTV limit": {"payment_request": request, "cltv_limit": 83},
        "own invoice": {"payment_request": await _invoice(story.me, 1_000)},
        "no invoice": {"payment_request": "hello"},
        "dest without amount": to_bob,
        "dest without hash": {"dest": story.bob.key, "amt": 5},
        "negative": {**to_bob, "amt": -5},
    }.items():
        await story.step(f"refused payment, {label}", "SendPaymentV2", **fields)


async def _given_routes(story):
    _, alice, bob = story.nodes

    async def route(via, amount_msat, made=None):
        built = (
            await story.me.call("BuildRoute", amt_msat=amount_msat, hop_pubkeys=[each.key for each in via])
        )["route"]
        if made:
            built["hops"][-1]["mpp_record"] = {
                "payment_addr": made["payment_addr"],
                "total_amt_msat": 50_000_000,
            }
        return built

    async def send(label, payment_hash, built, **more):
        await story.step(
            f"sent to route, {label}", "SendToRouteV2", payment_hash=payment_hash, route=built, **more
        )

    probe = story.secret("route probe")[1]
    await send("probe", probe, await route([alice, bob], 3_000_000))
    cheap = await route([alice, bob], 3_000_000)
    await send("fee too low", probe, cheap | {"total_amt_msat": 3_000_001})
    for label, position in (("unknown second channel", 1), ("unknown first channel", 0)):
        lost = await route([alice, bob], 3_000_000)
        lost["hops"][position]["chan_id"] = 9 << 40
        await send(label, story.secret(label)[1], lost)
    await send("no MPP to skip errors of", probe, cheap, skip_temp_err=True)
    await send("no hops", probe, {})
    await story.step("sent to route, no route", "SendToRouteV2", payment_hash=probe)

    preimage, payment_hash = story.secret("two parts")
    made = await bob.call("AddInvoice", value=50_000, r_preimage=preimage)
    first = story.stream(
        "SendToRouteV2", payment_hash=payment_hash, route=await route([alice, bob], 30_000_000, made)
    )
    await story.until(bob, "LookupInvoiceV2", lambda found: found["htlcs"], payment_hash=payment_hash)
    await send("too large a part", payment_hash, await route([bob], 25_000_000, made))
    await send("second part", payment_hash, await route([bob], 20_000_000, made))
    story.record("sent to route, first part", await first.take())
    await story.step("payment of two parts", "TrackPaymentV2", payment_hash=payment_hash)
    await send("paid already", payment_hash, await route([bob], 20_000_000, made))
    await _at_rest(story)


async def _mission_control(story):
    _, alice, bob = story.nodes
    await story.step("mission control reset", "ResetMissionControl")
    await story.step("mission control, empty", "QueryMissionControl")
    await story.me.call("SendPaymentV2", payment_request=await _invoice(alice, 2_000))
    await story.step("mission control after a payment", "QueryMissionControl")
    await story.me.call("ResetMissionControl")
    seen = {
        "success_time": 1_700_000_000,
        "success_amt_sat": 4_000,
        "fail_time": 1_700_000_500,
        "fail_amt_msat": 9_000_000,
    }
    pair = {"node_from": alice.key, "node_to": bob.key}
    for label, pairs in {
        "one pair": [pair | {"history": seen}],
        "none": [],
        "a node with itself": [pair | {"node_to": alice.key, "history": seen}],
        "no result": [pair | {"history": {}}],
        "no time": [pair | {"history": {"success_amt_sat": 5}}],
    }.items():
        await story.step(f"imported, {label}", "XImportMissionControl", pairs=pairs)
    await story.step("mission control after an import", "QueryMissionControl")
    await story.step(
        "probability", "QueryProbability", from_node=alice.key, to_node=bob.key, amt_msat=5_000_000
    )
    await story.step(
        "probability without a channel", "QueryProbability", from_node=bob.key, to_node=NOBODY, amt_msat=5
    )


async def _history(story):
    async def listed(label, **fields):
        found = await story.me.ask("ListPayments", **fields)
        brief = [
            (each["value_msat"], each["status"], len(each["htlcs"])) for each in found.get("payments", ())
        ]
        story.record(f"payments, {label}", found | {"payments": brief})
        return found

    await story.step("payments, the first", "ListPayments", max_payments=1)
    await listed("settled", count_total_payments=True)
    page = await listed("first page", include_incomplete=True, max_payments=3)
    await listed(
        "second page", include_incomplete=True, max_payments=3, index_offset=page["last_index_offset"]
    )
    page = await listed("last page", reversed=True, max_payments=2)
    await listed("page before", reversed=True, max_payments=2, index_offset=page["first_index_offset"])
    await listed("long ago", creation_date_start=5, creation_date_end=6)
    await listed("backwards in time", creation_date_start=6, creation_date_end=5)
    await story.step("deleted", "DeletePayment", payment_hash=story.secret("keysend")[1])
    await story.step("tracked, deleted", "TrackPaymentV2", payment_hash=story.secret("keysend")[1])
    await story.step("deleted, unknown", "DeletePayment", payment_hash=bytes(32))
    await story.step("deleted, nothing named", "DeleteAllPayments")
    await story.step("deleted, failed HTLCs", "DeleteAllPayments", failed_htlcs_only=True)
    await story.step("deleted, failed payments", "DeleteAllPayments", failed_payments_only=True)
    await listed("after deleting", include_incomplete=True)
    await story.step("deleted, all", "DeleteAllPayments", all_payments=True)
    await listed("none left", include_incomplete=True, count_total_payments=True)


async def _invoices(story):
    me, alice, bob = story.nodes
    preimage, payment_hash = story.secret("tea")
    single, news = (
        story.stream("SubscribeSingleInvoice", r_hash=payment_hash),
        story.stream("SubscribeInvoices"),
    )
    events = story.stream("SubscribeHtlcEvents")
    await events.take(1)
    hint = {
        "hop_hints": [{"node_id": bob.id, "chan_id": 7 << 40, "fee_base_msat": 5, "cltv_expiry_delta": 50}]
    }
    order = {
        "memo": "tea",
        "value": 2_500,
        "r_preimage": preimage,
        "fallback_addr": ADDRESS,
        "route_hints": [hint],
    }
    made = await story.step("invoice", "AddInvoice", **order, expiry=600, cltv_expiry=90)
    await story.step("invoice, open", "LookupInvoice", r_hash_str=payment_hash.hex())
    await story.step("invoice, decoded", "DecodePayReq", pay_req=made["payment_request"])
    await alice.call(
        "SendPaymentV2", payment_request=made["payment_request"], dest_custom_records={70_001: b"hi"}
    )
    story.record("one invoice's changes", await single.take())
    story.record("all invoices' changes", [each["state"] for each in await news.take(2)])
    story.record("events of being paid", await events.take(2))
    await story.step(
        "invoice by its address", "LookupInvoiceV2", payment_addr=base64.b64decode(made["payment_addr"])
    )
    await story.step("settled invoice cancelled", "CancelInvoice", payment_hash=payment_hash)
    hashed = await me.call("AddInvoice", memo="note", description_hash=bytes(range(32)))
    await story.step(
        "invoice with a hash", "LookupInvoiceV2", payment_hash=base64.b64decode(hashed["r_hash"])
    )
    preimage, payment_hash = story.secret("tip")
    await alice.call(
        "SendPaymentV2",
        dest=me.key,
        amt=21,
        payment_hash=payment_hash,
        dest_custom_records={KEYSEND: preimage},
    )
    await story.step("keysend received", "LookupInvoice", r_hash_str=payment_hash.hex())
    await events.take(2)
    await alice.ask("SendPaymentV2", dest=me.key, amt=22, payment_hash=story.secret("unknown")[1])
    story.record("events of being probed", await events.take(2))
    for label, fields in {
        "again": order,
        "both units": {"value": 1, "value_msat": 1},
        "negative": {"value": -1},
        "short preimage": {"r_preimage": b"x"},
        "short description hash": {"description_hash": b"x"},
        "long memo": {"memo": "x" * 1_025},
        "long expiry": {"expiry": 40_000_000},
        "few blocks": {"cltv_expiry": 9},
        "empty hint": {"route_hints": [{}]},
        "bad address": {"fallback_addr": "hello"},
    }.items():
        await story.step(f"refused invoice, {label}", "AddInvoice", **fields)
    await story.step("invoice, unknown", "LookupInvoice", r_hash_str="00" * 32)
    await story.step("invoice, short hash", "LookupInvoice", r_hash_str="00")
    await story.step("invoice, not named", "LookupInvoiceV2")
    await story.step("no invoice decoded", "DecodePayReq", pay_req="hello")
    for label, fields in {
        "all": {},
        "pending": {"pending_only": True},
        "last": {"reversed": True, "num_max_invoices": 2},
    }.items():
        found = await me.call("ListInvoices", **fields)
        story.record(
            f"invoices, {label}", found | {"invoices": [(i["value"], i["state"]) for i in found["invoices"]]}
        )
    await story.step("invoices, none", "ListInvoices", index_offset=found["last_index_offset"])


async def _hold_invoices(story):
    for ending in ("settled", "cancelled"):
        preimage, payment_hash = story.secret(ending)
        made = await story.step(
            f"hold invoice to be {ending}", "AddHoldInvoice", value=3_000, hash=payment_hash
        )
        changes = story.stream("SubscribeSingleInvoice", r_hash=payment_hash)
        seen = await changes.take(1)
        await story.step(f"hold invoice to be {ending}, too early", "SettleInvoice", preimage=preimage)
        paying = story.alice.stream("SendPaymentV2", payment_request=made["payment_request"])
        seen += await changes.take(1)
        if ending == "cancelled":
            await story.step("hold invoice cancelled", "CancelInvoice", payment_hash=payment_hash)
        await story.step(f"hold invoice {ending}, then settled", "SettleInvoice", preimage=preimage)
        story.record(f"hold invoice {ending}, changes", seen + await changes.take())
        await paying.take()
    await story.step("unknown invoice settled", "SettleInvoice", preimage=bytes(32))
    await story.step("unknown invoice cancelled", "CancelInvoice", payment_hash=bytes(32))
    await story.step("hold invoice without a hash", "AddHoldInvoice", value=5)
    await _at_rest(story)


async def _forwards(story):
    me, alice, bob = story.nodes
    to_alice, to_bob = story.to_alice["chan_id"], story.to_bob["chan_id"]
    events = story.stream("SubscribeHtlcEvents")
    await events.take(1)

    async def pay(payer, payee, sat, channel):
        limits = {"outgoing_chan_ids": [channel], "fee_limit_sat": 100}
        await payer.call("SendPaymentV2", payment_request=await _invoice(payee, sat), **limits)

    await pay(alice, bob, 1_000, to_alice)
    story.record("events of a forward", await events.take(3))
    for label, channel, count in (("failed beyond", to_bob, 3), ("to no channel", 9 << 40, 2)):
        built = (await alice.call("BuildRoute", amt_msat=4_000_000, hop_pubkeys=[me.key, bob.key]))["route"]
        built["hops"][1]["chan_id"] = channel
        await alice.call("SendToRouteV2", payment_hash=story.secret(label)[1], route=built)
        story.record(f"events of a forward {label}", await events.take(count))
    await pay(alice, bob, 2_000, to_alice)
    await pay(bob, alice, 3_000, to_bob)
    await _at_rest(story)
    for label, fields in {
        "all": {"peer_alias_lookup": True},
        "second": {"index_offset": 1, "num_max_events": 1},
        "beyond the last": {"index_offset": 7},
        "from bob": {"incoming_chan_ids": [to_bob]},
        "from bob, next page": {"incoming_chan_ids": [to_bob], "index_offset": 1},
        "long ago": {"start_time": 5, "end_time": 6},
    }.items():
        await story.step(f"forwards, {label}", "ForwardingHistory", **fields)


async def _interceptor(story):
    me, alice, bob = story.nodes
    forwards = story.stream("HtlcInterceptor")
    await forwards.take(1, wait_s=2)  # nothing comes: the stream has no greeting to wait for
    story.record("a second interceptor", await story.stream("HtlcInterceptor").take(1, wait_s=5))
    built = (await alice.call("BuildRoute", amt_msat=4_000_000, hop_pubkeys=[me.key, bob.key]))["route"]
    sending = alice.stream("SendToRouteV2", payment_hash=story.secret("intercepted")[1], route=built)
    (held,) = story.record("intercepted", await forwards.take(1))
    await forwards.write(incoming_circuit_key=held["incoming_circuit_key"], action="FAIL")
    story.record("intercepted and failed", (await sending.take())[0]["failure"]["code"])


async def _private_channel(story):
    order = {"local_funding_amount": 500_000, "push_sat": 200_000, "private": True, "sat_per_vbyte": 5}
    point = await story.funded(
        await story.me.call("OpenChannelSync", node_pubkey=story.bob.key, **order), "private"
    )
    await story.mine(6)
    await story.active(story.me, point, "private")
    await story.until(story.me, "AddInvoice", lambda made: len(made["payment_request"]) > 330, private=True)
    for private in (False, True):
        request = await _invoice(story.me, 1_000, private=private)
        await story.step(f"private: {private}", "DecodePayReq", pay_req=request)
