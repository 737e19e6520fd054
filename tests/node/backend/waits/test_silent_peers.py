"""A peer that is connected and leaves out one message is reconnected; if that does not help, an alarm names the channel."""

import pytest
from backend_bench import Bench
from road import Road

from node.channel import events as ev
from node.channel.model import ChannelLifecycle
from node.link.messages import FrontendStatus, SessionTraffic
from node.waits.wait_table import MAX_BACKOFF, WaitKind
from node.wire import bolt2

STEP_S = 10.0


@pytest.fixture
async def bench(chain, tmp_path):
    made = await Bench(tmp_path / "node", chain).start()
    yield made
    assert not made.runtime.failures, "no task of the backend died"
    await made.drop()


@pytest.fixture
async def road(bench):
    return await Road(bench).build()


class Lossy:
    """The peer's messages of these kinds get lost, while there are any."""

    def __init__(self, peer, *kinds) -> None:
        self.kinds, self._peer, self._take = kinds, peer, peer.take
        peer.take = self

    def __call__(self, half, effects) -> None:
        self._take(
            half, [each for each in effects if not isinstance(getattr(each, "message", None), self.kinds)]
        )


async def reconnect(bench, peer) -> None:
    await bench.connect(peer, bench.frontends[0])
    await bench.settle()


async def pass_time(bench, for_s: float, *redialling) -> list[float]:
    """When these peers were disconnected, counted from now. They come back at once."""
    began_s, times_s = bench.runtime.time_s, []
    await bench.backend.waits.on_tick()
    while bench.runtime.time_s < began_s + for_s:
        bench.runtime.time_s += STEP_S
        await bench.backend.waits.on_tick()
        for peer in redialling:
            if bench.backend.switchboard.session_of(peer.node_id) is None:
                times_s.append(bench.runtime.time_s - began_s)
                await bench.settle()
                await reconnect(bench, peer)
    return times_s


async def alarms_about(road, name: bytes) -> list[dict]:
    return [each for each in await road.ask("alarms") if name.hex() in each["text"]]


async def lose_reestablish(road) -> Lossy:
    lossy = Lossy(road.bob, bolt2.ChannelReestablish)
    await road.ask("disconnect", node_id=road.bob.node_id.hex())
    await reconnect(road.bench, road.bob)
    return lossy


async def lose_channel_ready(road) -> Lossy:
    lossy = Lossy(road.bob, bolt2.ChannelReady)
    with pytest.raises(AssertionError, match="FUNDING_CONFIRMED"):
        await road.bench.open_to(road.bob)
    return lossy


async def lose_revocation(road) -> Lossy:
    lossy = Lossy(road.bob, bolt2.RevokeAndAck, bolt2.CommitmentSigned)
    road.bench.backend.channels.apply(road.bench.record(road.bob), ev.ProposeFeerate(2_000))
    await road.bench.settle()
    return lossy


async def lose_signature(road) -> Lossy:
    lossy = Lossy(road.bob, bolt2.CommitmentSigned)
    road.bench.backend.channels.apply(road.bench.record(road.bob), ev.ProposeFeerate(2_000))
    await road.bench.settle()
    return lossy


async def lose_shutdown(road) -> Lossy:
    lossy = Lossy(road.bob, bolt2.Shutdown, bolt2.ClosingComplete)
    await road.ask("close", channel_id=road.channel(road.bob).channel_id.hex())
    return lossy


async def lose_closing_signature(road) -> Lossy:
    lossy = Lossy(road.bob, bolt2.ClosingSig, bolt2.ClosingComplete)
    await road.ask("close", channel_id=road.channel(road.bob).channel_id.hex())
    return lossy


LOSSES = {
    WaitKind.CHANNEL_REESTABLISH: lose_reestablish,
    WaitKind.CHANNEL_READY: lose_channel_ready,
    WaitKind.REVOKE_AND_ACK: lose_revocation,
    WaitKind.COMMITMENT_SIGNED: lose_signature,
    WaitKind.SHUTDOWN: lose_shutdown,
    WaitKind.CLOSING_FEE: lose_closing_signature,  # bolt2.closing_complete.our_patience
}


@pytest.mark.parametrize("wait", LOSSES, ids=lambda wait: wait.label)
async def test_one_reconnection_mends_one_lost_message(bench, road, wait):
    lossy = await LOSSES[wait](road)
    *_, shown = await road.ask("channels", node_id=road.bob.node_id.hex())
    assert shown["status"] == f"waiting for {wait.row.awaited}"
    lossy.kinds = ()
    assert await pass_time(bench, 3 * wait.deadline.s, road.alice, road.bob) == [wait.deadline.s]
    channel = road.channel(road.bob)
    assert channel.is_usable or channel.phase is ChannelLifecycle.CLOSING
    assert wait.label not in [each["wait"] for each in await road.ask("waits")]


@pytest.mark.parametrize("wait", LOSSES, ids=lambda wait: wait.label)
async def test_a_message_that_is_always_lost_raises_an_alarm_whose_advice_ends_it(bench, road, wait):
    await LOSSES[wait](road)
    channel_id = road.channel(road.bob).channel_id
    await pass_time(bench, wait.row.alarm.s - STEP_S, road.bob)
    assert not await alarms_about(road, channel_id)
    await pass_time(bench, STEP_S, road.bob)
    alarm, *_ = await alarms_about(road, channel_id)
    assert wait.row.awaited in alarm["text"]
    assert f"`lnnode close --force {channel_id.hex()}`" in alarm["remedy"]
    assert bench.backend.waits.overdue_counts[wait] == 1
    await road.ask("forceclose", channel_id=channel_id.hex())
    assert not await alarms_about(road, channel_id)


async def test_reconnections_back_off_for_the_sake_of_the_peers_other_channels(bench, road):
    await lose_reestablish(road)
    (shown,) = await road.ask("channels", node_id=road.bob.node_id.hex())
    assert shown["state"] == "reestablishing"
    times_s = await pass_time(bench, 1_500, road.bob)
    pauses_s = [later - earlier for earlier, later in zip([-STEP_S, *times_s], times_s, strict=False)]
    assert [(each - STEP_S) / WaitKind.CHANNEL_REESTABLISH.deadline.s for each in pauses_s] == [
        1,
        2,
        4,
        *[MAX_BACKOFF] * 2,
    ]


async def test_a_peer_that_hangs_up_before_the_deadline_does_not_keep_the_alarm_off(bench, road):
    await lose_reestablish(road)
    for _ in range(10):
        await pass_time(bench, 40)
        await road.ask("disconnect", node_id=road.bob.node_id.hex())
        await pass_time(bench, STEP_S)
        await reconnect(bench, road.bob)
    assert await alarms_about(road, road.channel(road.bob).channel_id)


async def test_silence_about_an_unconfirmed_channel_is_no_fault(bench):
    lnd = bench.peer("lnd")
    await bench.connect(lnd, bench.frontend())
    lnd.open(bench.backend.node_id)
    await bench.settle()
    await lnd.fund()
    await bench.settle()
    Lossy(lnd, bolt2.ChannelReestablish)
    await reconnect(bench, lnd)
    assert await pass_time(bench, 3_600, lnd) == []
    assert [each["wait"] for each in await bench.backend.commands.waits()] == ["their_funding"]


async def test_an_opener_has_the_ten_minutes_that_its_wallet_is_given(bench):
    opener = bench.peer("opener")
    await bench.connect(opener, bench.frontend())
    opener.open(bench.backend.node_id)
    await bench.settle()
    bench.runtime.time_s += 11 * 60
    bench.backend.openings.on_tick()
    await opener.fund()
    await bench.settle()
    assert bench.record(opener).channel.phase is ChannelLifecycle.FUNDING_CONFIRMED


async def test_offline_peers_are_named_up_to_a_limit_and_listed_in_full(bench, monkeypatch):
    monkeypatch.setattr("node.backend.api.wait_alarms.MAX_ALARMS", 1)
    road = await Road(bench).build()
    for peer in (road.alice, road.bob):
        await road.ask("disconnect", node_id=peer.node_id.hex())
    await pass_time(bench, WaitKind.PEER_OFFLINE.row.alarm.s)
    named, counted = [each for each in await road.ask("alarms") if "to connect" in each["text"]]
    assert named["text"].endswith("is waiting for the peer to connect (`reconnect` is off), for 30 min now")
    assert f"`lnnode connect {road.alice.node_id.hex()}@HOST:PORT`" in named["remedy"]
    assert counted["text"].startswith("1 more")
    assert len(await road.ask("waits", overdue=True)) == 2
    await reconnect(bench, road.alice)
    assert [each["node_id"] for each in await road.ask("waits")] == [road.bob.node_id.hex()]


async def test_a_payment_that_the_payee_sits_on_is_named(bench, road):
    bench.runtime.spawn(
        bench.backend.commands.keysend(node_id=road.bob.node_id.hex(), amount_msat=5_000_000, timeout_s=30),
        "pay",
    )
    await bench.until(lambda: bool(road.bob.receives))
    await bench.settle()
    ((_, payment_hash),) = road.bob.receives
    assert await pass_time(bench, WaitKind.PAYMENT.row.alarm.s, road.bob) == []
    assert not await alarms_about(road, payment_hash)
    await pass_time(bench, 30)
    (alarm,) = await alarms_about(road, payment_hash)
    assert "do not pay again" in alarm["remedy"]


async def test_an_expired_htlc_that_is_too_small_to_close_for_is_named(road):
    await road.forward(b"dust", 100_000, ahead=20)
    await road.mine(22)
    assert not await alarms_about(road, road.channel(road.bob).channel_id)
    await road.mine(1)
    assert road.channel(road.bob).phase is ChannelLifecycle.NORMAL
    assert await alarms_about(road, road.channel(road.bob).channel_id)


async def test_a_persistent_peer_is_named_until_it_is_disconnected(bench):
    road, node_id = Road(bench), bench.peer("carol").node_id
    bench.backend.dialler.keep(node_id, "127.0.0.1:1")
    await pass_time(bench, WaitKind.PERSISTENT_PEER.row.alarm.s)
    assert await alarms_about(road, node_id)
    await road.ask("disconnect", node_id=node_id.hex())
    assert not await alarms_about(road, node_id)


async def test_a_graph_that_no_peer_will_sync_raises_an_alarm(bench):
    frontend, road = bench.frontend(), Road(bench)
    number = await bench.connect(road.alice, frontend)
    frontend.tell(FrontendStatus(1, 0, 0, 0, 0, 0, traffic=(SessionTraffic(number, ignores_queries=True),)))
    await pass_time(bench, WaitKind.GOSSIP_SYNC.row.alarm.s)
    assert [each["wait"] for each in await road.ask("waits", overdue=True)] == ["gossip_sync"]
    await reconnect(bench, road.bob)
    assert not await road.ask("waits")


async def test_a_reconnection_waits_for_an_open_with_the_same_peer(bench, road):
    """It would end the open, and a hardware wallet needs longer than any pause between two of them."""
    await lose_reestablish(road)
    road.bob.open(bench.backend.node_id)
    await bench.settle()
    assert await pass_time(bench, 10 * 60, road.bob) == []
    await road.bob.fund()
    await bench.settle()
    assert await pass_time(bench, STEP_S, road.bob) == [STEP_S]
    assert road.channel(road.bob).phase is ChannelLifecycle.FUNDING_CONFIRMED


async def test_no_open_delays_a_reconnection_that_htlcs_wait_for(bench, road):
    await road.forward(b"at stake", 5_000_000, ahead=200)
    await lose_reestablish(road)
    road.bob.open(bench.backend.node_id)
    await bench.settle()
    deadline_s = WaitKind.CHANNEL_REESTABLISH.deadline.s
    assert await pass_time(bench, deadline_s, road.bob) == [deadline_s]
