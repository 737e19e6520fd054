"""Limits on unfunded incoming channels: their number, their eviction and their cleanup."""

import pytest
from backend_bench import Bench
from msgspec.structs import replace

from node.backend.channels.pending_open_limiter import GRACE_S, LOOK_INTERVAL_S
from node.backend.peers.open_rate_limiter import AT_ONCE, ONE_OPEN_AT_A_TIME, PER_S
from node.bitcoin.transaction import Transaction, TxIn, TxOut
from node.channel import events as ev
from node.channel.closing.model import ClosingFeerates
from node.channel.closing.simple import begin_simple
from node.config.model import ChannelConfig
from node.crypto.hashes import sha256
from node.wire import bolt1, bolt2, codec

CONFIG = ChannelConfig(minimum_depth=1, max_pending_per_peer=2, max_pending=6)


@pytest.fixture
async def bench(chain, tmp_path):
    made = await Bench(tmp_path / "node", chain, CONFIG).start()
    yield made
    assert not made.runtime.failures, "no task of the backend died"
    await made.drop()


async def fund_with_nothing(bench, peer):
    """funding_created names a transaction that nobody could ever publish."""
    half, script, amount_sat = peer.funding
    coin = TxIn(sha256(script), 0, witness=(b"w",))
    peer.do(half, ev.FundingTxBuilt(Transaction(2, (coin,), (TxOut(amount_sat, script),), 0).serialize(), 0))
    await bench.settle()


async def fake(bench, name, site="203.0.113.1", pause_s=1 / PER_S):
    """A new node id, and as many channels as it may have, each in its turn."""
    peer = bench.peer(name)
    await bench.connect(peer, bench.frontends[0])
    bench.backend.switchboard.session_of(peer.node_id).address = f"{site}:9735"
    for _ in range(CONFIG.max_pending_per_peer):
        bench.runtime.time_s += pause_s
        peer.open(bench.backend.node_id)
        await bench.settle()
        await fund_with_nothing(bench, peer)
    return peer


def sendings(bench):
    """What bitcoind is sent from now on."""
    client, sent = bench.backend.client, []
    send = client.send_raw_transaction

    async def counted(tx):
        sent.append(tx)
        return await send(tx)

    client.send_raw_transaction = counted
    return sent


async def patience(bench):
    """Everybody has had the time to make a funding, and then to publish it."""
    for step_s in (
        LOOK_INTERVAL_S,
        GRACE_S,
        GRACE_S,
    ):  # the backend may have looked before, halfway through
        bench.runtime.time_s += step_s
        bench.backend.openings.on_tick()
        await bench.settle()


async def mine(bench):
    bench.chain.mine(1)
    await bench.until(lambda: bench.backend.chain.height == bench.chain.chain.height)
    await bench.settle()


async def test_a_channel_that_fails_before_it_is_funded_leaves_nothing(bench):
    """Its opener needs no coin for it: neither a row nor a watch may remain, nor anything for bitcoind to refuse."""
    bench.frontend()
    mallory = await fake(bench, "mallory")
    sent = sendings(bench)
    for half in mallory.halves:
        mallory.outbox.append(codec.encode(bolt2.UpdateFee(half.channel.channel_id, 1_000)))  # too early
    await bench.settle()
    await mine(bench)

    backend = bench.backend
    assert not backend.channels.by_id
    assert backend.store.rows("SELECT channel_id FROM channels") == []
    assert backend.store.rows("SELECT txid FROM publishes") == []
    assert not backend.chain._watcher._watches.spends
    assert not sent
    assert backend.switchboard.session_of(mallory.node_id) is not None


async def test_invented_fundings_keep_nobody_out(bench):
    """Every place is taken, by node ids that cost nothing; restarts don't help, nor does waiting."""
    bench.frontend()
    fakes = [await fake(bench, f"fake {number}") for number in range(5)]
    await patience(bench)
    assert len(bench.backend.channels.by_id) == CONFIG.max_pending
    assert fakes[0].node_id not in bench.backend.channels.by_peer, "the oldest gave way"

    honest = bench.peer("honest")
    await bench.connect(honest, bench.frontends[0])
    await bench.open_from(honest)
    assert bench.record(honest).channel.is_usable


async def test_a_stranger_gets_its_channel_while_the_attack_goes_on(bench):
    """Between any two of its messages every place changes hands."""
    bench.frontend()
    numbers = iter(range(100))

    async def attack():
        for _ in range(CONFIG.max_pending):
            await fake(bench, f"fake {next(numbers)}")

    honest = bench.peer("honest")
    await attack()
    await bench.connect(honest, bench.frontends[0])
    bench.backend.switchboard.session_of(honest.node_id).address = "198.51.100.7:9735"
    honest.open(bench.backend.node_id)
    await bench.settle()
    await attack()
    await honest.fund()
    await bench.settle()
    await attack()
    await bench.chain.client("").send_raw_transaction(honest.funding_tx)
    await attack()
    await bench._confirm(honest)
    assert bench.record(honest).channel.is_usable


async def test_who_has_funded_keeps_its_place_and_a_crowd_of_one_address_gives_way(bench):
    bench.frontend()
    poor, rich = bench.peer("poor"), bench.peer("rich")
    for peer, site in ((poor, "198.51.100.7"), (rich, "203.0.113.9")):
        await bench.connect(peer, bench.frontends[0])
        bench.backend.switchboard.session_of(peer.node_id).address = f"{site}:9735"
        peer.open(bench.backend.node_id)
        await bench.settle()
        await peer.fund()
        await bench.settle()
    await bench.chain.client("").send_raw_transaction(rich.funding_tx)
    for number in range(4):
        await fake(bench, f"fake {number}")
    await patience(bench)
    waiting = [record.node_id for record in bench.backend.channels.by_id.values()]
    assert len(waiting) == CONFIG.max_pending
    assert rich.node_id in waiting, "its funding is in the mempool"
    assert poor.node_id in waiting, "alone from where it comes"


async def test_an_opener_with_funding_signed_gets_time_to_broadcast(bench):
    """Who would lose its place in that moment would have funded a channel that we have forgotten."""
    bench.frontend()
    honest = bench.peer("honest")
    await bench.connect(honest, bench.frontends[0])
    honest.open(bench.backend.node_id)
    await bench.settle()
    await honest.fund()
    await bench.settle()
    for number in range(CONFIG.max_pending):
        await fake(bench, f"fake {number}", site=f"198.51.{number}.1")
    assert honest.node_id in bench.backend.channels.by_peer
    await bench.chain.client("").send_raw_transaction(honest.funding_tx)
    await patience(bench)
    assert len(bench.backend.channels.by_id) == CONFIG.max_pending
    await bench._confirm(honest)
    assert bench.record(honest).channel.is_usable


async def test_a_rejected_open_channel_evicts_no_pending_channel(bench):
    bench.frontend()
    for number in range(3):
        await fake(bench, f"fake {number}")
    mallory = bench.peer("mallory")
    await bench.connect(mallory, bench.frontends[0])
    before = list(bench.backend.channels.by_id)
    mallory.open(bench.backend.node_id)
    offer = codec.decode(mallory.outbox.pop())
    mallory.outbox.append(codec.encode(replace(offer, dust_limit_satoshis=1)))
    await bench.settle()
    assert list(bench.backend.channels.by_id) == before


async def test_a_peer_with_a_channel_has_places_of_its_own(bench):
    bench.frontend()
    friend = bench.peer("friend")
    await bench.connect(friend, bench.frontends[0])
    await bench.open_from(friend)
    for number in range(3):
        await fake(bench, f"fake {number}")
    friend.open(bench.backend.node_id)
    await bench.settle()
    assert len([r for r in bench.backend.channels.by_id.values() if r.channel.is_pending_inbound]) == 7
    assert not [message for message in friend.heard if isinstance(message, bolt1.Error)]


async def test_closes_that_a_peer_has_us_sign_are_not_all_published(bench):
    """Every closing_complete with another locktime is a transaction more; one of them is enough."""
    bench.frontend()
    alice = bench.peer("alice")
    await bench.connect(alice, bench.frontends[0])
    await bench.open_from(alice, funding_sat=10_000, push_msat=0, feerate_per_kw=253)
    alice.do(alice.half, ev.StartMutualClose(5, b"", ClosingFeerates(1_000, 253, 10_000)))
    await bench.settle()
    sent = sendings(bench)
    for height in range(50):
        _, effects = begin_simple(replace(alice.channel, height=height + 1), alice.half.keys)
        alice.outbox.append(codec.encode(effects[-1].message))
        await bench.settle()
    assert bench.backend.chain.unconfirmed <= 5
    assert len(sent) <= 5
    assert len(bench.backend.store.rows("SELECT txid FROM publishes")) <= 5


async def test_rebroadcasts_with_missing_inputs_back_off(bench):
    bench.frontend()
    mallory = await fake(bench, "mallory")
    funding = bench.record(mallory).channel.funding
    coin = TxIn(funding.txid, funding.output_index, witness=(b"w",))
    never = Transaction(2, (coin,), (TxOut(1_000, b"\0\x14" + bytes(20)),), 0)
    sent = sendings(bench)
    bench.backend.chain.publish(never.serialize(), "commitment")
    for _ in range(20):
        await mine(bench)
    assert len(sent) == 5  # at once, then after 1, 3, 7 and 15 blocks


async def test_opens_by_unknown_peers_are_rate_limited(bench):
    """Each costs us ten payments' work and them nothing: so many a second are looked at, from every site alike."""
    bench.frontend()
    for number in range(AT_ONCE // CONFIG.max_pending_per_peer):
        await fake(bench, f"fake {number}", pause_s=0)
    late, latest, honest = bench.peer("late"), bench.peer("latest"), bench.peer("honest")
    for peer, site in ((late, "203.0.113.1"), (latest, "203.0.113.2"), (honest, "198.51.100.7")):
        await bench.connect(peer, bench.frontends[0])
        bench.backend.switchboard.session_of(peer.node_id).address = f"{site}:9735"
        peer.open(bench.backend.node_id)
        await bench.settle()
    late.open(bench.backend.node_id)
    await bench.settle()
    assert not [message for peer in (latest, honest) for message in peer.heard]
    assert [message.data for message in late.heard] == [ONE_OPEN_AT_A_TIME.encode()]

    late.heard.clear()
    for peer in (late, honest, latest):
        assert not peer.heard
        bench.runtime.time_s += 1.01 / PER_S
        await bench.until(lambda peer=peer: peer.heard)
        assert isinstance(peer.heard.pop(), bolt2.AcceptChannel)


async def test_an_offer_that_waits_ends_with_its_session(bench):
    """Nobody after us would know of it: neither the next backend nor this one on the next link may go on with it."""
    bench.frontend()
    for number in range(AT_ONCE // CONFIG.max_pending_per_peer):
        await fake(bench, f"fake {number}", pause_s=0)
    eager = bench.peer("eager")
    await bench.connect(eager, bench.frontends[0])
    session = bench.backend.switchboard.session_of(eager.node_id)
    eager.open(bench.backend.node_id)
    await bench.settle()
    assert not eager.heard
    assert bench.backend.store.rows("SELECT * FROM sessions WHERE node_id = ?", (eager.node_id,)) == []
    bench.backend.switchboard.lost(session)
    assert not bench.backend.switchboard.is_held(eager.node_id)
