"""A forward that was failed back is never signed downstream."""

import pytest
from mempool_attacks import broadcast_commitment

from node.channel import effects as fx
from node.channel.model import UpdateState


@pytest.mark.parametrize("ledger", ["embedded"], indirect=True)
@pytest.mark.parametrize("is_closing", [False, True])
async def test_a_withheld_revocation_keeps_no_htlc_past_its_expiry(rig, is_closing):
    """With its commitment in the mempool, the peer has no revocation timeout."""
    alice, bob = rig.alice, rig.bob
    for peer in (alice, bob):
        await rig.bench.open_from(peer)
    pump, bob.pump = bob.pump, lambda: False
    await rig.forward(b"a" * 32, 1_000, ahead=500)
    await rig.forward(b"b" * 32, ahead=10)
    assert rig.channel(bob).offered[1].state is UpdateState.ADD_SENT
    if is_closing:
        await broadcast_commitment(rig, bob, rig.commitment_of(bob))
    for _ in range(88):
        rig.ledger.mine_only()
    await rig.seen()
    assert alice.told(fx.HtlcFailed)

    bob.pump = pump
    await rig.bench.settle()
    assert list(rig.channel(bob).offered) == [0]
