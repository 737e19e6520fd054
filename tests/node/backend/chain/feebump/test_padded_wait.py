"""A peer's other HTLCs do not decide for how long our commitment waits for a child."""

import pytest
from full_blocks import claimed_in_time, deposit
from wallets import ON_BUILTIN

from node.channel import events as ev

pytestmark = [ON_BUILTIN, pytest.mark.parametrize("ledger", ["embedded"], indirect=True)]


@pytest.mark.parametrize("wallet_sat", [0, 1_500])
async def test_a_later_htlc_does_not_keep_the_commitment_back(rig, wallet_sat):
    if wallet_sat:
        await deposit(rig, wallet_sat)
    await rig.bench.open_from(rig.alice, funding_sat=10_000_000, push_msat=0, feerate_per_kw=1_000)
    await rig.bench.open_from(rig.bob, funding_sat=9_000_000, push_msat=8_000_000_000)
    await rig.forward(b"s" * 32, 800_000_000, ahead=10)
    await rig.forward(b"t" * 32, 900_000_000, ahead=1_000)
    expiry, rig.ledger.sat_per_vbyte = rig.height + 90, 5
    await rig.leave(rig.alice)
    rig.bob.do(rig.bob.half, ev.Fulfill(0, b"s" * 32))
    await rig.bench.settle()
    await rig.mine(58)
    await rig.blocks(expiry - 1 - rig.height)  # these take any feerate
    assert rig.channel(rig.alice).is_force_close_confirmed
    assert not wallet_sat or await claimed_in_time(rig, expiry)
