"""A snapshot of a node, commitments revoked after it, and the way back to it."""

import shutil

from node.bitcoin.transaction import txid_of
from node.channel import events as ev
from node.channel.commitments import published

SECRET = b"\x22" * 32


async def snapshot(rig, *peers):
    """Of the whole machine; life goes on with these peers."""
    await rig.bench.drop()
    shutil.copytree(rig.bench.directory, rig.bench.directory.with_name("snapshot"))
    await rig.bench.start()
    await rig.meet(*peers)


async def roll_back(rig, meanwhile=lambda: None):
    await rig.bench.drop()
    shutil.rmtree(rig.bench.directory)
    shutil.copytree(rig.bench.directory.with_name("snapshot"), rig.bench.directory)
    meanwhile()
    await rig.bench.start()
    await rig.seen()


def our_commitment(rig, peer):
    return txid_of(published(rig.channel(peer), rig.bench.record(peer).keys))[::-1].hex()


async def revoke_both(rig):
    """A forward is in flight in the snapshot, and settled after it. Returns our revoked commitment with Bob."""
    await rig.bench.open_from(rig.alice)
    await rig.bench.open_from(rig.bob)
    await rig.forward(SECRET, ahead=20)
    revoked = our_commitment(rig, rig.bob)
    await snapshot(rig, rig.alice, rig.bob)
    rig.bob.do(rig.bob.half, ev.Fulfill(0, SECRET))
    await rig.seen()
    return revoked
