"""Routes and payments keep to what the payer asks."""

import pytest
from diamond import POLICIES, elapse, on_diamond

from node.errors import ErrorCode, Invalid, Refused

VIA_ALICE, VIA_BOB = ["alice", "carol"], ["bob", "carol"]


async def invoice(payee, amount_msat=50_000, **more):
    return (await payee("invoice", amount_msat=amount_msat, **more))["bolt11"]


@on_diamond
async def test_each_constraint_binds_routes_and_payments(net):
    us, alice, bob, carol = net.members
    to_bob = (await us.channel_with(bob))["short_channel_id"]
    assert net.names((await us("routes", node_id=carol.id, amount_msat=50_000))[0]) == VIA_ALICE
    for constraints in (
        {"out_channels": [to_bob, "9x9x9"]},
        {"last_hop": bob.id},
        {"excluded_nodes": [alice.id]},
        {"excluded_pairs": [[us.id, alice.id]]},
        {"excluded_pairs": [[alice.id, carol.id], [carol.id, bob.id]]},
        {"max_expiry_delta": 150},
    ):
        (route,) = await us("routes", node_id=carol.id, amount_msat=50_000, constraints=constraints)
        (attempt,) = (await us.pay(bolt11=await invoice(carol), constraints=constraints))["attempts"]
        assert (net.names(route), net.names(attempt), attempt["status"]) == (VIA_BOB, VIA_BOB, "settled")
        assert attempt["hops"][0]["short_channel_id"] == to_bob
    for limits, code in (
        ({"constraints": {"max_expiry_delta": 100}}, ErrorCode.NO_ROUTE),
        ({"constraints": {"last_hop": us.id}}, ErrorCode.NO_ROUTE),
        ({"constraints": {"last_hop": bob.id}, "max_fee_msat": 2_999}, ErrorCode.NO_ROUTE),
        ({"constraints": {"out_channels": ["9x9x9"]}}, ErrorCode.INSUFFICIENT_BALANCE),
    ):
        failed = await us.pay(bolt11=await invoice(carol), **limits)
        assert (failed["failure_code"], failed["attempts"]) == (code, [])
    (around,) = await us("routes", node_id=alice.id, amount_msat=5_000, constraints={"last_hop": carol.id})
    assert net.names(around) == ["bob", "carol", "alice"]
    (theirs,) = await us("routes", node_id=bob.id, amount_msat=5_000, source=alice.id)
    assert (net.names(theirs), theirs["fee_msat"]) == (["us", "bob"], 500)


@on_diamond
async def test_parts_keep_their_size_and_share_one_fee_limit(net):
    us, carol = net.us, net.carol
    paid = await us.pay(bolt11=await invoice(carol), max_parts=3, max_part_msat=20_000, max_fee_msat=3_000)
    assert [each["amount_msat"] for each in paid["attempts"]] == [20_000, 20_000, 10_000]
    assert (paid["status"], paid["fee_msat"]) == ("settled", 3_000)
    htlcs = (await carol("received", payment_hash=paid["payment_hash"]))["htlcs"]
    assert [(each["total_msat"], each["state"]) for each in htlcs] == [(50_000, "settled")] * 3
    with pytest.raises(Invalid, match="max_part_msat"):
        await us("startpayment", bolt11=await invoice(carol), max_parts=2, max_part_msat=20_000)
    short = await us.pay(bolt11=await invoice(carol), max_parts=3, max_part_msat=20_000, max_fee_msat=2_999)
    assert [each["onion_failure"] for each in short["attempts"]] == ["mpp_timeout"] * 2
    htlcs = (await carol("received", payment_hash=short["payment_hash"]))["htlcs"]
    assert [each["state"] for each in htlcs] == ["failed"] * 2


@on_diamond
async def test_a_circular_payment_chooses_its_way_back(net):
    us, alice, bob, _ = net.members
    to_alice = (await us.channel_with(alice))["short_channel_id"]
    for constraints, way in (
        ({"out_channels": [to_alice]}, ["alice", "carol", "bob", "us"]),
        ({"last_hop": alice.id}, ["bob", "carol", "alice", "us"]),
    ):
        (route,) = await us("routes", node_id=us.id, amount_msat=50_000, constraints=constraints)
        paid = await us.pay(bolt11=await invoice(us), constraints=constraints, circular=True)
        assert (net.names(route), net.names(paid["attempts"][0]), paid["fee_msat"]) == (way, way, 4_700)
    both = {"out_channels": [to_alice], "last_hop": alice.id}
    with pytest.raises(Refused, match="no route"):
        await us("routes", node_id=us.id, amount_msat=50_000, constraints=both)
    least = await us("buildroute", node_ids=[bob.id, net.carol.id], amount_msat=None, padding=0)
    assert 0 < least["amount_msat"] <= 1_000
    assert least["hops"][-1]["cltv_expiry"] == net.chain.chain.height + 40


@on_diamond
async def test_private_channels_are_named_only_when_asked(net):
    us, carol, dave = net.us, net.carol, await net.add("dave")
    await net.open(carol, dave, announce=False)
    await net.open(us, carol, announce=False)
    await elapse(5)
    assert (await us("decode", bolt11=await invoice(carol)))["route_hints"] == 0
    # not the one to Dave, whom no payer finds
    assert (await us("decode", bolt11=await invoice(carol, None, private=True)))["route_hints"] == 1
    hidden = (await carol.channel_with(dave, announce=False))["alias"]
    hints = [[{"node_id": carol.id, "short_channel_id": hidden, **POLICIES["carol"]}]]
    probe = {"node_id": dave.id, "amount_msat": 5_000, "payment_hash": "05" * 32}
    assert (await us.pay(**probe))["failure_code"] == ErrorCode.NO_ROUTE
    probed = await us.pay(**probe, constraints={"route_hints": hints})
    (attempt,) = probed["attempts"]
    assert (probed["failure_code"], attempt["failed_hop"]) == (ErrorCode.INCORRECT_PAYMENT_DETAILS, 2)
    circle = await us("buildroute", node_ids=[net.bob.id, carol.id, us.id], amount_msat=5_000)
    assert circle["fee_msat"] == 3_700


@on_diamond
async def test_failures_are_remembered_imported_and_forgotten(net):
    us, alice, _, carol = net.members

    async def way(**more):
        return net.names((await us("routes", node_id=carol.id, amount_msat=300_000_000, **more))[0])

    await alice("keysend", node_id=carol.id, amount_msat=400_000_000)
    paid = await us.pay(bolt11=await invoice(carol, 300_000_000))
    failed, settled = paid["attempts"]
    assert (failed["onion_failure"], failed["failed_hop"]) == ("temporary_channel_failure", 1)
    assert (net.names(settled), settled["number"]) == (VIA_BOB, failed["number"] + 1)
    pairs = {(each["source"], each["target"]): each for each in await us("pairs")}
    assert len(pairs) == 4
    assert pairs[alice.id, carol.id]["failure_msat"] == 300_000_000

    async def chance(amount_msat):
        return (await us("probability", source=alice.id, target=carol.id, amount_msat=amount_msat))[
            "probability"
        ]

    assert 0 == await chance(300_000_000) < await chance(200_000_000) < await chance(1_000)
    await us("resetpairs")
    assert (await us("pairs"), await chance(300_000_000)) == ([], pytest.approx(0.57, abs=0.01))
    await net.bob("keysend", node_id=us.id, amount_msat=300_000_000)
    await elapse(2)
    assert await way() == VIA_ALICE
    await us("importpairs", pairs=[pairs[alice.id, carol.id]])
    assert await us("pairs") == [pairs[alice.id, carol.id]]
    assert (await way(), await way(by_fee_alone=True)) == (VIA_BOB, VIA_ALICE)
    assert await way(by_fee_alone=True, avoid_failed=True) == VIA_BOB
