"""A backup proves the database stale by its sealed sequence number, and never by a missing row."""

import pytest
from abandoned_opens import elapse, send
from stale_copy import roll_back, snapshot

from node.backend.recovery.static_backups import FILE
from node.backend.store.tables import CHANNELS, CLOSED
from node.channel.static_backup import pack
from node.wire import bolt1

pytestmark = pytest.mark.parametrize("ledger", ["embedded"], indirect=True)


async def blob_of(rig, peer):
    await elapse(rig, 70)
    return [message.blob for message in peer.heard if isinstance(message, bolt1.PeerStorage)][-1]


async def restart_and_retrieve(rig, blob):
    """Only Bob is back."""
    await rig.restart()
    await rig.meet(rig.bob)
    await send(rig, rig.bob, bolt1.PeerStorageRetrieval(blob))


@pytest.mark.parametrize("has_sequence", [True, False])
async def test_an_old_backup_with_a_channel_that_we_lack_proves_nothing(rig, has_sequence):
    carol = await rig.peer("carol")
    for peer in (rig.alice, rig.bob, carol):
        await rig.bench.open_from(peer)
    blob, recovery = await blob_of(rig, rig.bob), rig.bench.backend.recovery
    if not has_sequence:
        blob = pack(recovery._secret, rig.height, recovery.unsealed(blob).channels)
    await rig.ask("close", channel_id=rig.id_of(carol))
    await rig.blocks(7)
    rig.bench.backend.store.commit(
        [(table.delete, [(carol.channel.channel_id,)]) for table in (CHANNELS, CLOSED)]
    )

    await restart_and_retrieve(rig, blob)
    assert not rig.channel(rig.alice).is_stale
    assert not rig.bench.backend.recovery.backups._is_paused


async def test_a_lost_backup_is_proof_after_later_ones_and_only_once(rig):
    for peer in (rig.alice, rig.bob):
        await rig.bench.open_from(peer)
    await snapshot(rig, rig.bob)
    await rig.bench.open_from(await rig.peer("carol"))
    blob = await blob_of(rig, rig.bob)
    await roll_back(rig)
    for name in ("dave", "erin"):
        await rig.bench.open_from(await rig.peer(name))

    await restart_and_retrieve(rig, blob)
    assert rig.channel(rig.alice).is_stale
    await rig.meet(rig.alice)
    await restart_and_retrieve(rig, blob)
    assert not rig.channel(rig.alice).is_stale


async def test_a_stranger_that_names_a_lost_channel_does_not_prevent_its_recovery(rig, tmp_path):
    await rig.bench.open_from(rig.alice)
    channel = rig.channel(rig.alice)
    await rig.lose_disk()
    kept = (rig.bench.directory / FILE).rename(tmp_path / "kept")
    await rig.bench.start()
    (await rig.peer("stranger")).open(rig.bench.backend.node_id, temporary_channel_id=channel.channel_id)
    await rig.bench.settle()
    await rig.ask("recover", source=str(kept))
    assert rig.bench.backend.channels.by_id[channel.channel_id].channel.is_recovered


async def test_an_open_or_a_close_is_sent_only_to_the_peers_whose_blob_it_may_change(rig, monkeypatch):
    monkeypatch.setattr("node.channel.static_backup.MAX_IN_BLOB", 2)
    *peers, newest = [rig.alice, rig.bob, *[await rig.peer(name) for name in ("carol", "dave", "erin")]]

    async def check_blobs(holders):
        """Returns how many were sent."""
        await elapse(rig, 70)
        ring, count = sorted(peer.node_id for peer in holders), 0
        for peer in peers:
            blobs = [message.blob for message in peer.heard if isinstance(message, bolt1.PeerStorage)]
            held = rig.bench.backend.recovery.unsealed(blobs[-1]).channels
            assert [each.node_id for each in held] == (2 * ring)[ring.index(peer.node_id) :][:2]
            count += len(blobs)
        return count

    for peer in peers:
        await rig.bench.open_from(peer)
    before = await check_blobs(peers)
    await rig.bench.open_from(newest)
    assert await check_blobs([*peers, newest]) == before + 2
    await rig.ask("close", channel_id=rig.id_of(newest))
    await rig.blocks(7)
    assert await check_blobs(peers) == before + 4
