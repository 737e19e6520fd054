"""Channel opens in progress: their status and errors, as reported to the caller and the peer."""

import asyncio

import pytest
from backend_bench import CONFIG, Bench
from msgspec.structs import replace

from node.backend.channels import openings
from node.channel import events as ev
from node.channel.model import ChannelLifecycle
from node.errors import Refused
from node.link.messages import SessionEnded
from node.wire import bolt1, bolt2, codec


@pytest.fixture
async def bench(chain, tmp_path):
    made = await Bench(tmp_path / "node", chain).start()
    yield made
    assert not made.runtime.failures, "no task of the backend died"
    await made.drop()


def opening(bench, peer, funding_sat=1_000_000):
    return asyncio.ensure_future(
        bench.backend.commands.open(node_id=peer.node_id.hex(), funding_sat=funding_sat)
    )


async def test_a_channel_that_is_funded_is_not_said_to_have_failed(bench, monkeypatch):
    """The peer signs at the last moment and the disk takes long: whoever hears of a failure funds a second channel."""
    monkeypatch.setattr(openings, "OPEN_TIMEOUT_S", 0.2)
    alice = bench.peer("alice")
    await bench.connect(alice, bench.frontend())
    blocking, disk = bench.runtime.run_blocking, asyncio.Event()

    async def run_blocking(lane, work):
        phases = {record.channel.phase for record in bench.backend.channels.of_peer(alice.node_id)}
        if lane == "store" and ChannelLifecycle.FUNDING_CONFIRMED in phases:
            await disk.wait()
        return await blocking(lane, work)

    bench.runtime.run_blocking = run_blocking
    apply, events = bench.backend.channels.apply, []

    def observed(record, event):
        events.append(type(event))
        return apply(record, event)

    bench.backend.channels.apply = observed
    asked = opening(bench, alice)
    await bench.until(lambda: ev.AbandonOpening in events)  # the time is up
    assert not asked.done()
    disk.set()
    await bench.until(asked.done)

    assert asked.result()["channel_id"] == bench.record(alice).channel.channel_id.hex()


async def test_a_peer_that_never_answers_gets_no_channel(bench, monkeypatch):
    monkeypatch.setattr(openings, "OPEN_TIMEOUT_S", 0.01)
    alice = bench.peer("alice")
    alice.accepts = False
    await bench.connect(alice, bench.frontend())
    asked = opening(bench, alice)
    with pytest.raises(Refused, match="did not answer in time"):
        await asyncio.wait_for(asked, 10)
    assert not bench.backend.channels.by_id


async def test_what_is_wrong_with_our_wallet_is_not_told_to_the_peer(bench):
    alice = bench.peer("alice")
    await bench.connect(alice, bench.frontend())
    funds = await bench.chain.client("").wallet_balance()
    asked = opening(bench, alice, min(funds + 1, 1_000_000_000))
    bench.backend.client.fund = no_coins
    await bench.until(asked.done)

    with pytest.raises(Refused, match="the wallet: only 7 sat"):
        asked.result()
    await bench.settle()
    assert [message.data for message in alice.heard if isinstance(message, bolt1.Error)] == [
        b"the channel can't be funded now"
    ]


async def no_coins(*_):
    raise Refused("only 7 sat are left")


@pytest.mark.parametrize("kind", [bolt2.OpenChannel, bolt2.FundingCreated, bolt2.UpdateFee])
async def test_no_answer_to_one_message_fails_all_channels(bench, kind):
    """An error that names the channel zero speaks of every channel with the peer."""
    alice = bench.peer("alice")
    await bench.connect(alice, bench.frontend())
    await bench.open_from(alice)
    alice.open(bench.backend.node_id)
    alice.halves.pop()
    message = {
        bolt2.OpenChannel: replace(codec.decode(alice.outbox.pop()), temporary_channel_id=bytes(32)),
        bolt2.FundingCreated: bolt2.FundingCreated(bytes(32), b"\1" * 32, 0, bytes(64)),
        bolt2.UpdateFee: bolt2.UpdateFee(bytes(32), 1_000),
    }[kind]
    alice.outbox.append(codec.encode(message))
    await bench.settle()

    assert not [heard for heard in alice.heard if isinstance(heard, bolt1.Error)]
    assert isinstance(alice.heard[-1], bolt1.Warning)
    assert alice.channel.phase is bench.record(alice).channel.phase is ChannelLifecycle.NORMAL


# bolt2.open_channel.again
async def test_a_channel_that_was_not_funded_before_a_reconnection_may_be_asked_for_again(bench):
    alice = bench.peer("alice")
    frontend = bench.frontend()
    for _ in range(2):
        number = await bench.connect(alice, frontend)
        alice.open(bench.backend.node_id, temporary_channel_id=b"t" * 32)
        await bench.settle()
        assert [type(message) for message in alice.heard] == [bolt2.AcceptChannel]
        alice.heard.clear()
        alice.disconnect()
        alice.halves.clear()
        frontend.tell(SessionEnded(number, "gone"))
    assert not bench.backend.channels.by_id


async def test_no_two_channels_have_an_id_in_common(bench):
    alice = bench.peer("alice")
    await bench.connect(alice, bench.frontend())
    await bench.open_to(alice)
    await bench.open_to(alice)
    asked = [message for message in alice.heard if isinstance(message, bolt2.OpenChannel)]
    # bolt2.open_channel.our_temporary_id
    assert len({message.temporary_channel_id for message in asked}) == 2
    records = bench.backend.channels.of_peer(alice.node_id)
    assert (
        # bolt2.channel_ready.our_alias_alone
        len({scid for each in records for scid in (each.channel.alias, each.channel.short_channel_id)}) == 4
    )
    # bolt2.channel_ready.our_alias_drawn
    assert all(each.channel.alias >> 40 >= 0x700000 for each in records), "no block will have this height"


async def test_a_peer_that_refuses_our_funding_is_heard_at_once(bench, monkeypatch):
    """Its error names the temporary id: it never saw a reason to use the other."""
    monkeypatch.setattr(openings, "OPEN_TIMEOUT_S", 5.0)
    alice = bench.peer("alice")
    await bench.connect(alice, bench.frontend())
    asked = opening(bench, alice)
    await bench.until(lambda: bool(alice.halves))
    begun = alice.channel.opening
    alice.half.channel = replace(
        alice.channel, opening=replace(begun, feerate_per_kw=begun.feerate_per_kw + 1)
    )
    await bench.until(asked.done)
    with pytest.raises(Refused, match="the peer sent an error: invalid signature of our commitment"):
        asked.result()


async def test_an_error_fails_the_channel_that_it_names_and_no_other(bench):  # bolt1.error.none
    alice, bob = bench.peer("alice"), bench.peer("bob")
    for peer in (alice, bob):
        await bench.connect(peer, bench.frontend(peer.name))
        await bench.open_from(peer)
    for channel_id in (b"x" * 32, bob.channel.channel_id):
        alice.outbox.append(codec.encode(bolt1.Error(channel_id, b"away with it")))
        await bench.settle()
    assert [bench.record(peer).channel.phase for peer in (alice, bob)] == [ChannelLifecycle.NORMAL] * 2
    alice.outbox.append(codec.encode(bolt1.Error(alice.channel.channel_id, b"away with it")))
    await bench.settle()
    assert bench.record(alice).channel.phase is ChannelLifecycle.FORCE_CLOSED  # bolt1.error.one


@pytest.mark.parametrize(("most_sat", "answer"), [(1_000, bolt1.Error), (5_000, bolt2.AcceptChannel)])
async def test_a_setting_admits_a_peers_larger_dust_limit(chain, tmp_path, most_sat, answer):
    bench = await Bench(tmp_path / "node", chain, replace(CONFIG, max_peer_dust_limit_sat=most_sat)).start()
    alice = bench.peer("alice")
    await bench.connect(alice, bench.frontend())
    alice.open(bench.backend.node_id)
    alice.outbox.append(codec.encode(replace(codec.decode(alice.outbox.pop()), dust_limit_satoshis=5_000)))
    await bench.settle()
    assert isinstance(alice.heard[-1], answer)
    await bench.drop()
