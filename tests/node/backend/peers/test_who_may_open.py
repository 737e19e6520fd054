"""Who may open a channel: the operator's rules for every kind of open, and the channel acceptor."""

import asyncio
from contextlib import aclosing, asynccontextmanager

import pytest
from default_nodes import SAT, public, with_channels
from in_process_cli import lnnode
from splice_town import CAPACITY_SAT, in_a_splice_town
from town import elapse
from waiting import until
from wallets import rpc

from node.backend.api.server import _check_arguments
from node.backend.peers import acceptor
from node.channel import events as ev
from node.errors import AlreadyDone, DoesNotExist, Invalid, Refused
from node.operations import daily
from node.schema.api import CALLS
from node.schema.opening import ChannelOptions

ADDRESS = "bcrt1qw508d6qejxtdg4y5r3zarvary0c5xw7kygt080"
CHANNELS = (public("old", "hub"), public("dual", "hub"))
DUAL = {"features": {"dual_funding": True}}
# A change of settings is checked with the whole configuration, which needs bitcoind's credentials.
HUB = {"bitcoind": {"user": "rpc", "wallet": "hub"}}


async def set_rules(node, **rules):
    unset = [key for key in (await node.ask("getconfig"))["values"] if key.startswith("admission.")]
    values = {f"admission.{name}": value for name, value in rules.items()}
    await node.ask("setconfig", values=values, unset=[key for key in unset if key not in values])


def opening(network, opener, sat=200_000, **options):
    return asyncio.create_task(
        network[opener].ask("open", node_id=network["hub"].node_id, funding_sat=sat, **options)
    )


async def refusal(task) -> str:
    with pytest.raises(Refused) as refused:
        await task
    return str(refused.value)


@asynccontextmanager
async def connected(hub):
    """Yields a function that returns the next open."""
    async with aclosing(await hub.ask("acceptor")) as lines:
        assert await anext(lines) == {"open": None}

        async def next_open():
            return (await anext(lines))["open"]

        yield next_open


@with_channels(*CHANNELS, hub=HUB | DUAL, dual=DUAL)
async def test_each_rule_refuses_each_kind_of_open_and_tells_the_peer_why(network):
    hub, ids = network["hub"], [network[name].node_id for name in ("old", "dual")]
    await hub.ask("setconfig", values={"channels.zero_conf_peers": ids})
    for rules, reason in (
        ({"min_channel_sat": "200,001"}, "200000 sat is below this node's minimum of 200001 sat"),
        ({"max_channel_sat": 199_999}, "200000 sat is above this node's maximum of 199999 sat"),
        ({"private_channels": False}, "no private channels"),
        ({"allowed_peers": [hub.node_id], "exempt_peers": ids}, "from listed peers only"),
        (
            {"refused_peers": [peer.upper() for peer in ids], "allowed_peers": ids},
            "no channels from your node id",
        ),
        ({"without_acceptor": "refuse"}, "acceptor is offline"),
    ):
        await set_rules(hub, **rules)
        for opener in ("old", "dual"):
            for zero_conf in (False, True):
                assert reason in await refusal(opening(network, opener, announce=False, zero_conf=zero_conf))
    assert len(await hub.ask("channels")) == 2
    await set_rules(
        hub, min_channel_sat=200_000, max_channel_sat=200_000, private_channels=False, allowed_peers=ids
    )
    await opening(network, "old")
    await hub.ask("open", node_id=ids[0], funding_sat=50_000, announce=False)
    await set_rules(
        hub, min_channel_sat="1M", max_channel_sat="1M", private_channels=False, exempt_peers=ids[:1]
    )
    await opening(network, "old", announce=False)
    assert "minimum" in await refusal(opening(network, "dual"))
    with pytest.raises(Refused, match="min_channel_sat: 2000000 is above max_channel_sat"):
        await set_rules(hub, min_channel_sat="2M", max_channel_sat="1M")
    with pytest.raises(Refused, match="JIT channel would be refused"):
        await hub.ask("lsp_invoice", node_id=ids[1], amount_msat=50_000 * SAT, max_fee_msat=SAT)

    await set_rules(hub, max_channel_sat=250_000)
    await hub.ask(
        "setconfig",
        values={"channels.zero_conf_peers": [], "dual_funding.match_percent": 100, "dual_funding.peers": ids},
    )
    made = await opening(network, "dual")
    (channel,) = await hub.ask("channeldetails", channel_id=made["channel_id"])
    assert channel["capacity_sat"] == 250_000


def test_a_peer_cannot_splice_past_the_rules():
    async def story(town):
        alice, bob = town.alice, town.bob
        await set_rules(bob, min_channel_sat=CAPACITY_SAT - 100_000, max_channel_sat=CAPACITY_SAT + 100_000)
        assert "above this node's maximum" in await refusal(town.splice(alice, 150_000))
        assert "below this node's minimum" in await refusal(town.splice(alice, -150_000))
        await set_rules(bob, refused_peers=[alice.node_id])
        assert "no channels from your node id" in await refusal(town.splice(alice, 50_000))
        await set_rules(bob, min_channel_sat=2 * CAPACITY_SAT)
        await town.splice(alice, 50_000, feerate_per_kw=1_000)  # towards the minimum
        await set_rules(bob, max_channel_sat=CAPACITY_SAT)
        await alice.ask("bumpsplice", channel_id=town.channel_id, feerate_per_kw=2_000)
        await town.blocks(6)
        await town.splice(bob, 50_000)  # the rules bind only the peer
        await town.pay_both_ways()

    in_a_splice_town(story, bob={"bitcoind": {"user": "rpc", "wallet": "bob"}})


@with_channels(*CHANNELS, hub=HUB | DUAL, dual=DUAL)
async def test_an_acceptor_refuses_or_sets_the_values_of_a_channel(network):
    hub = network["hub"]
    await set_rules(hub, min_channel_sat=100_000)
    async with connected(hub) as next_open:
        with pytest.raises(AlreadyDone):
            await hub.ask("acceptor")
        assert "minimum" in await refusal(opening(network, "old", 50_000))  # the acceptor is not asked
        for opener in ("old", "dual"):
            task, request = opening(network, opener, push_msat=7_000, announce=False), await next_open()
            assert (request["node_id"], request["dual_funded"]) == (network[opener].node_id, opener == "dual")
            assert (request["funding_sat"], request["push_msat"], request["announce"]) == (
                200_000,
                7_000,
                False,
            )
            answer = {"request_id": request["request_id"]}
            for wrong, text in (
                ({"accept": False, "reason": "é" * 251}, "reason: has 502 bytes"),
                ({"accept": False, "zero_conf": True}, "apply only with accept"),
                ({"accept": True, "reason": "no"}, "reason: is for a refusal"),
                ({"accept": True, "minimum_depth": 0}, "minimum_depth: 0 is out of range"),
                ({"accept": True, "minimum_depth": 1, "zero_conf": True}, "cannot be combined"),
                ({"accept": True, "options": ChannelOptions(reserve_sat=1)}, "options.reserve_sat"),
                ({"accept": True, "options": ChannelOptions(cltv_delta=1)}, "cltv_delta"),
            ):
                with pytest.raises(Invalid, match=text):
                    await hub.ask("answeropen", **answer, **wrong)
            await hub.ask("answeropen", **answer, accept=False, reason="not today")
            assert "not today" in await refusal(task)
            with pytest.raises(DoesNotExist):
                await hub.ask("answeropen", **answer, accept=True)

            task, request = opening(network, opener), await next_open()
            options = ChannelOptions(
                to_self_delay=300, max_accepted_htlcs=7, close_address=ADDRESS, ppm=55, memo="tea"
            )
            await hub.ask(
                "answeropen", request_id=request["request_id"], accept=True, minimum_depth=9, options=options
            )
            channel_id = (await task)["channel_id"]
            seen = network[opener].backend.channels.by_id[bytes.fromhex(channel_id)].channel
            assert (seen.remote.to_self_delay, seen.remote.max_accepted_htlcs, seen.minimum_depth) == (
                300,
                7,
                9,
            )
            assert seen.remote.upfront_shutdown_script.hex() == "0014751e76e8199196d454941c45d1b3a323f1433bd6"
            assert (await policy_of(hub, channel_id))["ppm"] == 55
            assert hub.backend.channels.by_id[bytes.fromhex(channel_id)].channel.memo == "tea"

        task, request = opening(network, "old", zero_conf=True), await next_open()
        with pytest.raises(Refused, match="zero-conf channels are accepted from listed peers only"):
            await hub.ask("answeropen", request_id=request["request_id"], accept=True)
        assert "listed peers only" in await refusal(task)
        task, request = opening(network, "old", zero_conf=True), await next_open()
        await hub.ask("answeropen", request_id=request["request_id"], accept=True, zero_conf=True)
        channel_id = (await task)["channel_id"]
        await elapse(1)
        assert hub.backend.channels.by_id[bytes.fromhex(channel_id)].channel.is_usable


@with_channels(public("old", "hub"), hub=HUB)
async def test_an_open_ends_at_its_deadline_or_with_its_peer(network):
    hub, peer = network["hub"], network["old"]
    await set_rules(hub, acceptor_timeout_s=3)
    async with connected(hub) as next_open:
        task, request = opening(network, "old"), await next_open()
        assert [wait["wait"] for wait in await hub.ask("waits")] == ["channel_acceptor"]
        assert "did not answer in time" in await refusal(task)
        assert 0 <= network.world.now() - request["expires_s"] < 1

        task, request = opening(network, "old"), await next_open()
        await set_rules(hub, refused_peers=[peer.node_id])
        with pytest.raises(Refused, match="no channels from your node id"):
            await hub.ask("answeropen", request_id=request["request_id"], accept=True)
        assert "no channels from your node id" in await refusal(task)
        await set_rules(hub)

        for is_disconnected in (False, True):
            task, request = opening(network, "old"), await next_open()
            if is_disconnected:
                await peer.ask("disconnect", node_id=hub.node_id)
            else:
                record = peer.backend.channels.by_id[bytes.fromhex(request["temporary_channel_id"])]
                peer.backend.channels.apply(record, ev.AbandonOpening("never mind"))
            await refusal(task)
            await elapse(0.2)
            with pytest.raises(DoesNotExist):
                await hub.ask("answeropen", request_id=request["request_id"], accept=True)
    assert len(await hub.ask("channels")) == 1


@with_channels(public("old", "hub"), hub=HUB)
async def test_opens_wait_for_the_acceptor_after_a_crash_and_then_follow_the_setting(network):
    hub = network["hub"]
    async with connected(hub):
        hub.kill()
    await hub.start()
    await network.until_usable()
    task = opening(network, "old")
    await elapse(2)
    async with connected(hub) as next_open:
        request = await next_open()
    async with connected(hub) as next_open:
        assert (await next_open())["request_id"] == request["request_id"]
        await hub.ask("answeropen", request_id=request["request_id"], accept=False)
    assert "channel rejected" in await refusal(task)

    task = opening(network, "old")
    await elapse(acceptor.RETURN_S - 2)
    assert not task.done()
    await task
    async with asyncio.timeout(1):
        await opening(network, "old")

    await set_rules(hub, without_acceptor="refuse")
    assert "acceptor_offline" in [alarm["code"] for alarm in await hub.ask("alarms")]
    async with connected(hub):
        assert "acceptor_offline" not in [alarm["code"] for alarm in await hub.ask("alarms")]
    assert "acceptor is offline" in await refusal(opening(network, "old"))


@with_channels(public("old", "hub"))
async def test_a_session_with_a_held_open_is_not_adopted_and_one_without_is(network):
    hub, peer = network["hub"], network["old"]
    hub.kill()
    await hub.start_backend()
    await hub.start_frontend(hub.program, network.world.process("frontend"), "frontend", hub.address)
    await network.until_usable()
    for is_answered in (True, False):
        session = peer.backend.switchboard.session_of(hub.backend.node_id)
        async with connected(hub) as next_open:
            task, request = opening(network, "old"), await next_open()
            if is_answered:
                await hub.ask("answeropen", request_id=request["request_id"], accept=False)
            await elapse(1)
            hub.kill()
        await hub.start_backend()
        async with asyncio.timeout(10):  # long before the peer's own deadline
            await refusal(task)
        await network.until_usable()
        assert (peer.backend.switchboard.session_of(hub.backend.node_id) is session) == is_answered


async def policy_of(node, channel_id):
    return next(
        policy for policy in (await node.ask("fees"))["channels"] if policy["channel_id"] == channel_id
    )


@with_channels(public("hub", "old", push_msat=100_000 * SAT))
async def test_open_takes_a_routing_policy_and_close_a_feerate(network):
    hub, peer = network["hub"], network["old"]

    async def ask(name, **arguments):
        """As over HTTP, where nested arguments arrive as JSON."""
        return await hub.ask(name, **_check_arguments(CALLS[name].signature, arguments))

    async def open_with(**policy):
        return (await lnnode(ask, daily.open_channel, [peer.node_id, "500k"], yes=True, **policy)).split()[1]

    (first,) = await hub.ask("channels")
    with pytest.raises(Invalid, match="max_forward_msat: 1000 is below"):
        await open_with(min_sat="2", max_sat="1")
    channel_id = await open_with(
        ppm=0, base_sat="0.5", delta=99, min_sat="2", max_sat="100k", discount_ppm=3, discount_base_sat="1"
    )
    hub.kill()
    await hub.start()
    await network.open()
    policy = await policy_of(hub, channel_id)
    values = {name: policy[name] for name, source in policy["from"].items() if source == "channel"}
    assert values == {
        "ppm": 0,
        "base_msat": 500,
        "cltv_delta": 99,
        "htlc_minimum_msat": 2 * SAT,
        "htlc_maximum_msat": 100_000 * SAT,
        "inbound_discount_ppm": 3,
        "inbound_discount_base_msat": SAT,
    }
    await lnnode(ask, daily.close, first["channel_id"], yes=True, sat_per_vbyte=37)
    await until(lambda: rpc(network.chain.node, "getrawmempool"))
    await elapse(2)
    entries = rpc(network.chain.node, "getrawmempool", True).values()
    assert 36 <= max(float(entry["fees"]["base"]) * 1e8 / entry["vsize"] for entry in entries) <= 39
