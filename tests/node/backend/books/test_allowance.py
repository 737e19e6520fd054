"""The allowance password's limits per payment and per day, across failures and restarts."""

import asyncio

import pytest
from backend_bench import Bench

from node.backend.api.commands import Commands
from node.backend.api.payer import AllowancePayer, Payer
from node.config.allowance import AllowanceConfig
from node.errors import AlreadyDone, Refused

BOB = "0279be667ef9dcbbac55a06295ce870b07029bfcdb2dce28d959f2815b16f81798"
DAY_S = 86_400
LIMITS = AllowanceConfig(password="shop", per_payment_sat=1_000, per_day_sat=2_500)


class Ends(Payer):
    """Payments end as told, each with a sat of fees."""

    outcome = ""

    async def run(self, payment, **_):
        if self.outcome == "refused":
            raise AlreadyDone("this has been paid already")
        known = {"payment_hash": payment.payment_hash.hex(), "preimage": None, "parts": 1, "reason": ""}
        return {"status": self.outcome, "fee_msat": 1_000, "duration_ms": 1.0, **known}


class Shop(AllowancePayer, Ends):
    """Somebody with the password."""


@pytest.fixture
async def bench(chain, tmp_path):
    made = await Bench(tmp_path / "node", chain, allowance=LIMITS).start()
    yield made
    await made.drop()


async def pay(bench, sat, outcome="settled", **more):
    shop = Shop(bench.backend, bench.backend.allowance)
    shop.outcome = outcome
    paying = asyncio.ensure_future(
        Commands(bench.backend, shop).keysend(
            node_id=BOB, amount_msat=sat * 1_000, max_fee_msat=10_000, **more
        )
    )
    await bench.until(paying.done)
    return paying.result()


async def test_one_payment_costs_no_more_than_it_may(bench):
    with pytest.raises(Refused, match="pays 1000 sat at once, fees included, and this may cost 1001"):
        await pay(bench, 991)
    await pay(bench, 990)


async def test_a_day_costs_no_more_than_it_may_over_restarts(bench):
    for _ in range(2):
        await pay(bench, 900)
    await bench.settle()
    await bench.drop()
    await bench.start()
    with pytest.raises(Refused, match="has 698 sat left for today, and this may cost 710"):
        await pay(bench, 700)
    await pay(bench, 600)
    bench.runtime.time_s += DAY_S
    await pay(bench, 900)


async def test_failed_payments_use_no_allowance(bench):
    for _ in range(5):
        await pay(bench, 900, "failed")
    assert (await pay(bench, 900))["status"] == "settled"


async def test_refused_payments_use_no_allowance(bench):
    """As an invoice that was paid already, which a shop may be handed again and again."""
    for _ in range(5):
        with pytest.raises(AlreadyDone):
            await pay(bench, 900, "refused")
    await pay(bench, 900)


async def test_a_repeated_idempotency_key_is_counted_once(bench):
    for _ in range(4):
        await pay(bench, 900, key="order 9")
    await pay(bench, 900)
