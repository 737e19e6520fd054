"""What would be lost if a channel ended by force is told while it is open."""

import asyncio
import hashlib

import pytest
from built_world import built

from lnsim.process.waiting import wait_until
from lnsim.stages.world.checks.close_dry_run import ForceCloseDryRun
from lnsim.stages.world.loop import run

HELD_MSAT = 20_000_000


async def hold(stage, preimage):
    """A payment to the hub that waits for its preimage."""
    payment_hash = hashlib.sha256(preimage).hexdigest()
    invoice = await stage.hub.call(
        "invoice", amount_msat=HELD_MSAT, description="held", hold=True, payment_hash=payment_hash
    )
    payer = stage.groups["payers"].nodes[0]
    paying = asyncio.create_task(payer.call("pay", bolt11=invoice["bolt11"], timeout_s=60.0))

    async def is_held():
        return (await stage.hub.call("received", payment_hash=payment_hash))["held_msat"] == HELD_MSAT

    await wait_until(is_held, 10, "the payment is held")
    return paying


async def at_rest(backends):
    async def is_quiet():
        records = [record for backend in backends.values() for record in backend.channels.by_id.values()]
        is_settled = all(backend.journal.is_settled for backend in backends.values())
        return is_settled and not any(r.channel.offered or r.channel.received for r in records)

    await wait_until(is_quiet, 10, "no HTLC is left")


@pytest.mark.parametrize("is_kept", [True, False])
def test_a_breach_is_dry_run_without_a_real_one(is_kept):
    async def story():
        async with built() as stage:
            backends, rehearsal = stage._backends(), ForceCloseDryRun()
            paying = await hold(stage, b"\1" * 32)
            before = list(rehearsal.complaints(backends))
            await stage.hub.call("settle", preimage="01" * 32)
            await paying
            await at_rest(backends)
            if not is_kept:
                for backend in backends.values():
                    backend.store.commit([("DELETE FROM gone_htlcs", [()])])
            after = list(rehearsal.complaints(backends))
        return before, after

    before, after = run(story())
    assert before == []
    assert len(after) == (0 if is_kept else 2), "either end may be the thief"
    assert all("with what it revoked, nobody takes its output of 20,000 sat" in each for each in after)
