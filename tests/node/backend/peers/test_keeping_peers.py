"""Persistent peers, the `peers` setting, crossed dials, and the alarm for having no peer. Virtual time."""

import asyncio
from types import SimpleNamespace

import pytest
from backend_bench import Bench, ask
from core_double import CoreDouble
from served_chain import pass_for
from town import Town, elapse

from lnsim.stages.world.loop import run
from node.backend.api.network_alarms import NO_PEERS_S, network_alarms
from node.backend.peers.crossed_dials import CROSSING_S, Survivor, survivor
from node.backend.peers.dials import dial_timeout_s
from node.link.messages import DialPolicy


def play(story):
    async def whole():
        town = Town(("anna", "bert"), 1, blocks=1)
        try:
            for name in town.citizens:
                town.chain.node.wallets.create(name)
                town[name].settings["bitcoind"] = {"user": "u", "password": "p", "wallet": name}
            await town.start()
            await story(town["anna"], town["bert"])
        finally:
            town.close()

    run(whole())


async def is_connected(node):
    return (await node.ask("getinfo"))["peers"] == 1


async def restart(node):
    node.kill()
    await node.start()
    await elapse(10)


def test_a_persistent_peer_outlasts_a_restart_until_it_is_disconnected():
    async def story(anna, bert):
        await anna.ask("connect", node_id=bert.node_id, address=bert.address, persistent=True)
        await restart(anna)
        assert await is_connected(anna)
        await anna.ask("disconnect", node_id=bert.node_id)
        await restart(anna)
        assert not await is_connected(anna)

    play(story)


def test_the_peers_setting_is_followed_at_once_and_after_a_restart():
    async def story(anna, bert):
        peers = [
            f"{anna.node_id}@{anna.address}",
            f"{bert.node_id}@127.0.0.1:1",
            f"{bert.node_id}@{bert.address}",
        ]
        await anna.ask("setconfig", values={"peers": peers})
        await elapse(10)
        assert await is_connected(anna)
        await restart(anna)
        assert await is_connected(anna)
        await anna.ask("setconfig", values={"peers": []})
        await restart(bert)
        assert not await is_connected(anna)

    play(story)


def test_crossed_dials_leave_one_session():
    async def dial(node, other, after_s):
        await elapse(after_s)
        await node.ask("connect", node_id=other.node_id, address=other.address)

    async def story(anna, bert):
        for step in range(-8, 9):
            await asyncio.gather(dial(anna, bert, 0.004), dial(bert, anna, 0.004 + step * 0.000_5))
            await elapse(0.2)
            for node in (anna, bert):
                (link,) = node.backend.switchboard.links.values()
                assert (await is_connected(node), len(link.sessions)) == (True, 1), step
            await anna.ask("disconnect", node_id=bert.node_id)
            await elapse(0.2)
            assert not await is_connected(bert)

    play(story)


@pytest.mark.parametrize(
    ("own_id", "is_current_inbound", "is_new_inbound", "later_s", "expected"),
    [
        (b"1", True, False, 0, Survivor.NEW),
        (b"1", False, True, 0, Survivor.CURRENT),
        (b"3", True, False, 0, Survivor.PEERS_CHOICE),
        (b"3", False, True, 0, Survivor.PEERS_CHOICE),
        (b"1", False, False, 0, Survivor.PEERS_CHOICE),
        (b"1", True, True, 0, Survivor.NEW),
        (b"1", False, True, CROSSING_S + 1, Survivor.NEW),
    ],
)
def test_our_own_dial_is_never_the_one_that_we_close(
    own_id, is_current_inbound, is_new_inbound, later_s, expected
):
    """Core Lightning keeps the connection that it has accepted."""
    current = SimpleNamespace(incoming=is_current_inbound, since_s=0.0)
    new = SimpleNamespace(incoming=is_new_inbound, since_s=later_s, node_id=b"2")
    assert survivor(own_id, current, new) is expected


def test_a_dial_through_tor_gets_two_minutes():
    assert dial_timeout_s(f"{'a' * 56}.onion:9735", DialPolicy()) == 120
    assert dial_timeout_s("203.0.113.1:9735", DialPolicy(ipv4="proxy")) == 120
    assert dial_timeout_s("203.0.113.1:9735", DialPolicy()) == 20


async def test_no_peers_raise_an_alarm_until_one_connects(chain, tmp_path):
    pass_for(core := CoreDouble(chain), "signet")
    bench = await Bench(tmp_path, core, network="signet").start()
    frontend = bench.frontend()
    bench.backend.bootstrap.on_tick()
    assert not list(network_alarms(bench.backend))
    bench.runtime.time_s += NO_PEERS_S
    ((text, *_),) = network_alarms(bench.backend)
    assert "no peers for 60 s" in text
    assert "bootstrap.seeds is empty" in text, "a private signet has no default seed"
    await bench.connect(bench.peer("ann"), frontend)
    assert not list(network_alarms(bench.backend))
    await bench.drop()


async def test_no_fee_estimates_raise_an_alarm_until_there_are_some(chain, tmp_path):
    async def fee_alarms():
        return [alarm["text"] for alarm in await ask(bench, "alarms") if "fee estimates" in alarm["text"]]

    core = CoreDouble(chain)
    core.changes["estimatesmartfee"] = lambda _: {"errors": ["Insufficient data or no feerate found"]}
    bench = await Bench(tmp_path, core).start()
    (text,) = await fee_alarms()
    assert "10 sat/vB" in text
    del core.changes["estimatesmartfee"]
    chain.mine(1)
    await bench.until(lambda: not bench.backend.chain.lacks_fee_estimates)
    assert not await fee_alarms()
    await bench.drop()
