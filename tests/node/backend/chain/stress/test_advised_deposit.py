"""With the deposit that `stress` advises, the node claims every HTLC of peers that stay offline, at the forecast cost.

LNSIM_DEPOSIT_CASES sets the number of drawn cases.
"""

import os
from random import Random

import pytest
from full_blocks import deposit, full_blocks
from wallets import ONLY_BUILTIN

from node.channel import events as ev
from node.channel.deadlines import CLOSE_FOR_FULFILLED_BLOCKS
from node.crypto.hashes import sha256

CASES = int(os.environ.get("LNSIM_DEPOSIT_CASES", "3"))
UPSTREAM_BLOCKS = 80  # that a forward's incoming HTLC has more than its outgoing one


async def payers_leave(rig, draw, sat_per_vbyte):
    """Bob settles their forwards once they are gone. Returns each HTLC's expiry."""
    await rig.bench.open_from(rig.bob, funding_sat=16_000_000, push_msat=15_000_000_000, feerate_per_kw=253)
    payers = [rig.alice, *[await rig.peer(f"payer {n}") for n in range(draw.randrange(3))]]
    for payer in payers:
        await rig.bench.open_from(payer, funding_sat=10_000_000, feerate_per_kw=draw.choice([253, 2_500]))
    secrets, expiries = [], []
    for rig.alice in payers:
        ahead = 10 + draw.choice([0, 1, 5, 12])
        for _ in range(draw.randint(1, 4)):
            secrets.append(sha256(b"%d" % len(secrets)))
            amount_sat, blocks = draw.randint(2_000 * sat_per_vbyte, 900_000), ahead + draw.randrange(3)
            await rig.forward(secrets[-1], amount_sat * 1_000, ahead=blocks)
            expiries.append(rig.height + blocks + UPSTREAM_BLOCKS)
        await rig.leave(rig.alice)
    for htlc_id, secret in enumerate(secrets):
        rig.bob.do(rig.bob.half, ev.Fulfill(htlc_id, secret))
    await rig.bench.settle()
    return expiries


@ONLY_BUILTIN
@pytest.mark.parametrize("seed", range(CASES))
async def test_the_advised_deposit_saves_every_htlc_at_the_forecast_cost(rig, seed):
    draw = Random(seed)
    sat_per_vbyte = draw.choice([25, 35, 50, 100, 200])
    expiries = await payers_leave(rig, draw, sat_per_vbyte)
    if held_sat := [draw.randint(3_000, 20_000) for _ in range(draw.randrange(3))]:
        await deposit(rig, *held_sat)
    rig.ledger.sat_per_vbyte = sat_per_vbyte
    if deposit_sat := (await rig.ask("stress", feerate_per_kw=250 * sat_per_vbyte))["deposit_sat"]:
        await deposit(rig, deposit_sat)
    forecast = (await rig.ask("stress", feerate_per_kw=250 * sat_per_vbyte))["we_close"]
    assert (forecast["lost_sat"], forecast["deposit_sat"]) == (0, 0)

    await rig.mine(min(expiries) - CLOSE_FOR_FULFILLED_BLOCKS - 1 - rig.height)
    while len(await rig.claims("htlc_delayed")) < len(expiries):
        assert len(await rig.claims("htlc_delayed")) >= sum(expiry <= rig.height for expiry in expiries)
        await full_blocks(rig)
    paid_sat = sum(held_sat) + deposit_sat - (await rig.ask("wallet"))["confirmed_sat"]
    assert paid_sat == pytest.approx(forecast["wallet_fee_sat"], rel=0.2)
