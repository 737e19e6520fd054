"""An operator's work with fees and balances, among nodes that run: set, pay by them, move money round."""

import asyncio

import pytest
from world_line import elapse, on_a_line, views_id

from node.errors import Refused
from node.schema.routes import RouteHop

SAT = 1_000


async def channel(line, one, two):
    """As the first of them shows it."""
    (found,) = await line[one].channels(node_id=line.id(two).hex())
    return found


async def close_the_circle(line):
    """Carol and Alice have a channel too, and all know it."""
    await line.connect("alice", "carol")
    await line["alice"].open(node_id=line.id("carol").hex(), funding_sat=1_000_000, push_msat=500_000_000)
    line.chain.mine(6)
    await line.until(lambda: all(len(line.updates_of("carol", name)) == 2 for name in ("alice", "bob")))


# bolt7.channel_update.former, bolt7.channel_update.terms
def test_fees_of_one_channel_change_while_the_node_runs_and_outlive_it():
    async def story(line):
        to_carol, to_alice = [await channel(line, "bob", name) for name in ("carol", "alice")]
        assert (await line.pay("alice", "carol"))["fee_msat"] == 2_000
        changed = (await line["bob"].setfees(channel_id=to_carol["channel_id"], base_msat=9_000))["changed"]
        assert [each["channel_id"] for each in changed] == [to_carol["channel_id"]]
        assert changed[0]["from"]["base_msat"] == "channel"
        assert changed[0]["from"]["ppm"] == "configuration"

        def said():
            return {views_id(u): u.fee_base_msat for u in line.updates_of("bob", "alice")}

        wanted = {to_carol["short_channel_id"]: 9_000, to_alice["short_channel_id"]: 1_000}
        assert (await line.pay("alice", "carol"))["fee_msat"] == 2_000, (
            "who has not heard of it pays as before"
        )
        await line.until(lambda: said() == wanted, 2)
        assert (await line.pay("alice", "carol"))["fee_msat"] == 10_000
        assert (await line.pay("carol", "alice"))["fee_msat"] == 2_000

        before = line.updates_of("bob", "alice")
        await line.restart("bob")
        await line.connect("alice", "bob")
        await line.connect("carol", "bob")
        await elapse(30)
        assert line.updates_of("bob", "alice") == before, "there is nothing new to say"
        assert (await line.pay("alice", "carol"))["fee_msat"] == 10_000
        (kept,) = [c for c in (await line["bob"].fees())["channels"] if c["from"]["base_msat"] == "channel"]
        assert kept["former_until_s"] is not None, "nor does a restart end the ten minutes"

    on_a_line(story)


def test_a_payment_to_ourselves_moves_balance_from_one_channel_to_another():
    async def story(line):
        await close_the_circle(line)
        out, into = [await channel(line, "alice", name) for name in ("bob", "carol")]
        moved = await line["alice"].rebalance(
            out_channel=out["channel_id"], in_channel=into["channel_id"], amount_msat=100_000 * SAT
        )
        towards_us_msat = 1_000 + 100_000 * SAT * 200 // 1_000_000
        fee_msat = towards_us_msat + 1_000 + (100_000 * SAT + towards_us_msat) * 200 // 1_000_000
        assert (moved["status"], moved["fee_msat"]) == ("settled", fee_msat)
        await elapse(1)
        out_after, into_after = [await channel(line, "alice", name) for name in ("bob", "carol")]
        assert out_after["local_msat"] == out["local_msat"] - 100_000 * SAT - fee_msat
        assert into_after["local_msat"] == into["local_msat"] + 100_000 * SAT

        assert await line["alice"].invoices() == [], "nobody paid us"
        (day,) = await line["alice"].days()
        assert (day["sent"], day["received"], day["rebalanced"]) == (0, 0, 1)
        assert (day["rebalanced_msat"], day["rebalance_fees_msat"]) == (100_000 * SAT, fee_msat)

        own_id = line.id("alice").hex()
        asked = await line["alice"].invoice(amount_msat=1_000 * SAT, description="as other software does it")
        invoice = await line["alice"].decode(bolt11=asked["bolt11"])
        ends = {"out_channel": out["channel_id"], "in_channel": into["channel_id"]}
        (round_,) = await line["alice"].routes(node_id=own_id, amount_msat=1_000 * SAT, **ends)
        hops = [RouteHop(**hop) for hop in round_["hops"]]
        names = {name: invoice[name] for name in ("payment_hash", "payment_secret")}
        assert (await line["alice"].sendtoroute(hops=hops, **names))["status"] == "settled"
        assert (await line["alice"].received(payment_hash=asked["payment_hash"]))["paid"]
        (day,) = await line["alice"].days()
        assert (day["sent"], day["received"], day["rebalanced"]) == (0, 0, 2)

        asked = await line["alice"].invoice(amount_msat=1_000 * SAT, description="as others do it")
        with pytest.raises(Refused, match="the node's own invoice"):
            await line["alice"].pay(bolt11=asked["bolt11"])
        assert (await line["alice"].pay(bolt11=asked["bolt11"], **ends))["status"] == "settled"
        (day,) = await line["alice"].days()
        assert (day["sent"], day["received"], day["rebalanced"]) == (0, 0, 3)

        dear = await line["alice"].rebalance(
            out_channel=out["channel_id"],
            in_channel=into["channel_id"],
            amount_msat=100_000 * SAT,
            max_fee_msat=fee_msat - 10,
        )
        assert (dear["status"], dear["failure_code"]) == ("failed", "no_route")
        assert dear["reason"].startswith("no route within the fee limit")

    on_a_line(story)


def test_a_node_that_stops_meanwhile_moves_it_once():
    async def story(line):
        await close_the_circle(line)
        out, into = [await channel(line, "alice", name) for name in ("bob", "carol")]
        arguments = {"out_channel": out["channel_id"], "in_channel": into["channel_id"]}
        asked = asyncio.ensure_future(line["alice"].rebalance(amount_msat=100_000 * SAT, **arguments))
        await line.until(lambda: line.nodes["bob"].backend.htlcs.pending_forwards)
        await line.restart("alice")
        asked.cancel()
        for name in ("bob", "carol"):
            await line.connect("alice", name)

        async def ended():
            (payment,) = await line["alice"].payments()
            return payment["status"] != "running" and payment

        while not (payment := await ended()):
            await elapse(0.1)
        await elapse(5)
        into_after = await channel(line, "alice", "carol")
        moved_msat = 100_000 * SAT if payment["status"] == "settled" else 0
        assert into_after["local_msat"] == into["local_msat"] + moved_msat
        assert await line["alice"].invoices() == []

    on_a_line(story)


def test_a_payment_goes_by_the_route_that_was_asked_for():
    async def story(line):
        await close_the_circle(line)
        alice, carol = line["alice"], line.id("carol").hex()
        by_bob = (await channel(line, "alice", "bob"))["channel_id"]
        (direct,) = await alice.routes(node_id=carol, amount_msat=5_000 * SAT)
        (round_,) = await alice.routes(node_id=carol, amount_msat=5_000 * SAT, out_channel=by_bob)
        assert [len(route["hops"]) for route in (direct, round_)] == [1, 2]
        assert (round_["fee_msat"], round_["hops"][0]["node_id"]) == (2_000, line.id("bob").hex())

        invoice = await alice.decode(
            bolt11=(await line["carol"].invoice(amount_msat=8_000 * SAT, description=""))["bolt11"]
        )
        names = {name: invoice[name] for name in ("payment_hash", "payment_secret")}

        def hops(route):
            return [RouteHop(**hop) for hop in route["hops"]]

        part = asyncio.ensure_future(alice.sendtoroute(hops=hops(round_), total_msat=8_000 * SAT, **names))
        (rest,) = await line["bob"].routes(node_id=carol, amount_msat=3_000 * SAT)
        paid = await line["bob"].sendtoroute(hops=hops(rest), total_msat=8_000 * SAT, **names)
        assert (paid["status"], (await part)["status"]) == ("settled", "settled"), "two paid it together"
        assert (await part)["fee_msat"] == 2_000

        names["payment_hash"] = "00" * 32
        failed = await alice.sendtoroute(hops=hops(round_), **names)
        assert (failed["status"], failed["parts"]) == ("failed", 1), "no other way is tried"
        assert "IncorrectOrUnknownPaymentDetails" in failed["reason"]

    on_a_line(story)
