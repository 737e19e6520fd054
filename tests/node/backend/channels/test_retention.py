"""What a claim needs is deleted only on the chain's evidence, whatever ids a peer names and whatever else goes wrong."""

import pytest
from abandoned_opens import abandon, elapse, name_outpoint
from msgspec.structs import replace
from planting import planted

from node.backend.channels import channels
from node.backend.store.tables import CHANNELS, REVOCATION_LOG
from node.bitcoin.transaction import parse, txid_of
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.model import ChannelLifecycle, decode, encode
from node.channel.onchain.spends import IRREVOCABLE_BLOCKS
from node.crypto.hashes import sha256

embedded_only = pytest.mark.parametrize("ledger", ["embedded"], indirect=True)


async def settled_forward(rig, name=b"", amount_msat=200_000_000):
    """Returns Alice's revoked commitment that held it."""
    await rig.forward(sha256(name), amount_msat)
    revoked = rig.commitment_of(rig.alice)
    rig.bob.do(rig.bob.half, ev.Fulfill(max(rig.bob.channel.received), sha256(name)))
    await rig.bench.settle()
    return revoked


async def open_both(rig):
    await rig.bench.open_from(rig.alice)
    await rig.bench.open_from(rig.bob, push_msat=700_000_000)


def log_of(rig, peer):
    rows = REVOCATION_LOG.all.read(rig.bench.backend.store)
    return [row for row in rows if row.channel_id == peer.channel.channel_id]


def erase(rig, rows):
    rig.bench.backend.store.commit([(REVOCATION_LOG.delete, [row[:2] for row in rows])])


async def alarm_codes(rig):
    return {alarm["code"] for alarm in await rig.ask("alarms")}


async def test_an_abandoned_open_with_the_same_outpoint_deletes_no_revocation_log(rig):
    alice, bob = rig.alice, rig.bob
    await rig.bench.open_from(rig.bob)
    for number in range(20):
        await abandon(rig, bob, await name_outpoint(rig, bob, sha256(b"%d" % number)))
    alice.open(rig.bench.backend.node_id)
    await rig.bench.settle()
    await alice.fund()
    funding_created = alice.outbox.pop()
    await abandon(rig, bob, await name_outpoint(rig, bob, *alice.channel.funding.outpoint))
    alice.outbox.append(funding_created)
    await rig.bench.settle()
    rig.ledger.rpc("sendrawtransaction", alice.funding_tx.hex())
    await rig.bench._confirm(alice)
    revoked = await settled_forward(rig)
    for _ in range(21):
        rig.bench.backend.revocation_pruner.on_tick()

    rig.ledger.mine_only(revoked)
    await rig.blocks(3)
    outputs = [n for n, output in enumerate(parse(revoked).outputs) if output.sat > 330]
    assert [rig.ledger.rpc("gettxout", txid_of(revoked)[::-1].hex(), n, False) for n in outputs] == [None] * 3


@embedded_only
@pytest.mark.parametrize("restarts", [False, True])
async def test_no_open_takes_the_id_of_a_closed_channel(rig, restarts):
    await rig.bench.open_from(rig.alice)
    channel = rig.channel(rig.alice)
    await rig.ask("close", channel_id=channel.channel_id.hex())
    await rig.blocks(7)
    if restarts:
        await rig.restart()
    (row,) = CHANNELS.all.read(rig.bench.backend.store)
    assert row.closed

    stranger = await rig.peer("stranger")
    await name_outpoint(rig, stranger, *channel.funding.outpoint)
    stranger.open(rig.bench.backend.node_id, temporary_channel_id=channel.channel_id)
    await rig.bench.settle()
    assert not rig.bench.backend.channels.by_id
    await rig.leave(stranger)
    assert CHANNELS.all.read(rig.bench.backend.store) == [row]


@embedded_only
async def test_a_late_event_of_a_forgotten_open_leaves_the_next_owner_of_its_id_alone(rig):
    registry = rig.bench.backend.channels
    forgotten = registry.by_id[await name_outpoint(rig, rig.bob, sha256(b"funding"))]
    await abandon(rig, rig.bob, forgotten.channel.channel_id)
    await name_outpoint(rig, rig.alice, sha256(b"funding"))
    rows = CHANNELS.all.read(rig.bench.backend.store)
    registry.apply(forgotten, ev.FundingRecovered((sha256(b"other"), 0), 1, b"", 1))
    await rig.bench.settle()
    assert CHANNELS.all.read(rig.bench.backend.store) == rows


@embedded_only
@pytest.mark.parametrize(
    ("phase", "effect"),
    [(ChannelLifecycle.FORGOTTEN, fx.ForgetChannel()), (ChannelLifecycle.CLOSED, fx.ChannelFullyClosed())],
)
async def test_a_bug_elsewhere_deletes_nothing_of_an_open_channel(rig, phase, effect):
    await open_both(rig)
    await settled_forward(rig)
    backend, record, rows = rig.bench.backend, rig.bench.record(rig.alice), log_of(rig, rig.alice)
    with (
        planted(channels, "step", lambda channel, *_: (replace(channel, phase=phase), (effect,))),
        pytest.raises(AssertionError, match="evidence"),
    ):
        backend.channels.apply(record, ev.NewBlock(rig.height))
    backend.revocation_pruner.closed(record)
    await elapse(rig, 1)
    assert rig.channel(rig.alice).is_usable
    assert log_of(rig, rig.alice) == rows != []


@embedded_only
async def test_an_unexplained_output_stays_watched_with_an_alarm(rig):
    await open_both(rig)
    revoked = await settled_forward(rig)
    erase(rig, log_of(rig, rig.alice))
    rig.ledger.mine_only(revoked)
    await rig.blocks(3)
    await rig.mine(IRREVOCABLE_BLOCKS + 1)
    await rig.blocks(1)
    assert rig.channel(rig.alice).phase is ChannelLifecycle.FORCE_CLOSED
    assert "unexplained_output" in await alarm_codes(rig)


@embedded_only
@pytest.mark.parametrize("index", [0, 1, 2])
async def test_a_gap_in_the_log_raises_an_alarm_and_stops_new_htlcs(rig, index):
    await open_both(rig)
    for name in (b"a", b"b", b"c"):
        await settled_forward(rig, name, 20_000_000)
    await elapse(rig, 100)
    assert "revocation_log_gap" not in await alarm_codes(rig)

    row = log_of(rig, rig.alice)[index]
    erase(rig, [row])
    await elapse(rig, 100)
    assert "revocation_log_gap" in await alarm_codes(rig)
    for peer in (rig.alice, rig.bob):  # their links have been silent for too long
        await rig.leave(peer)
        await rig.meet(peer)
    await rig.forward(sha256(b"refused"))
    assert not rig.bob.channel.received
    assert not rig.alice.channel.offered
    assert [rig.channel(peer).is_usable for peer in (rig.alice, rig.bob)] == [False, True]

    rig.bench.backend.store.commit([(REVOCATION_LOG.put, [row])])
    await rig.restart()
    await elapse(rig, 100)
    assert "revocation_log_gap" not in await alarm_codes(rig)


@embedded_only
@pytest.mark.parametrize(("name", "erased"), [("alice", 0), ("alice", 1), ("bob", 2)])
async def test_a_log_without_a_checksum_is_compared_with_the_accounts(rig, name, erased):
    """As releases before 0.6.0 have left it."""
    await open_both(rig)
    for secret, amount_msat in ((b"a", 20_000_000), (b"dust", 1_000), (b"b", 30_000_000)):
        await settled_forward(rig, secret, amount_msat)
    await rig.forward(sha256(b"pending"))
    erase(rig, log_of(rig, getattr(rig, name))[:erased])
    store = rig.bench.backend.store
    for row in CHANNELS.all.read(store):
        channel = decode(row.data)
        revocations = replace(channel.revocations, log_checksum=0, checksum_since=None)
        store.commit([(CHANNELS.put, [row._replace(data=encode(replace(channel, revocations=revocations)))])])
    await rig.restart()
    await elapse(rig, 100)
    assert ("revocation_log_gap" in await alarm_codes(rig)) == bool(erased)


@embedded_only
async def test_no_open_takes_the_funding_output_of_an_open_channel(rig):
    await rig.bench.open_from(rig.alice)
    channel = rig.channel(rig.alice)
    await name_outpoint(rig, rig.bob, *channel.funding.outpoint)
    assert [record.channel for record in rig.bench.backend.channels.by_id.values()] == [channel]
