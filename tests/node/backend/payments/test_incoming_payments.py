"""Invoice expiry, and repeated payment hashes."""

import pytest
from backend_bench import Bench, ask
from incoming_payments import AMOUNT_MSAT, PREIMAGE, invoice, pay
from planting import planted

from node.backend.payments import invoice_expiry, receiving
from node.backend.store.tables import INVOICES
from node.channel import effects as fx
from node.channel import normal
from node.channel.deadlines import MIN_FINAL_BLOCKS
from node.crypto.hashes import sha256
from node.errors import Refused
from node.payment import invoice as bolt11

EXPIRIES_S = {"soon": 10, "void": 10, "late": 500}


@pytest.fixture
async def bench(chain, tmp_path):
    made = await Bench(tmp_path / "node", chain).start()
    yield made
    assert not made.runtime.failures, "no task of the backend died"
    await made.drop()


async def test_expired_invoices_make_room_for_new_ones(bench, monkeypatch):
    monkeypatch.setattr(receiving, "MAX_OPEN_INVOICES", 2)
    await invoice(bench, expiry_s=10)
    await invoice(bench, expiry_s=10)
    with pytest.raises(Refused, match="invoices are open, which is the limit"):
        await invoice(bench)
    bench.runtime.time_s += 11
    await invoice(bench)


# bolt11.signature.timestamp, bolt11.fields.hash, bolt11.fields.secret, bolt11.fields.description,
# bolt11.fields.expiry, bolt11.fields.features
async def test_an_invoice_says_what_was_asked_for(bench):
    made, held = (await invoice(bench, preimage=PREIMAGE.hex())), await invoice(bench, hold=True)
    said = bolt11.decode(made["bolt11"])
    assert (said.payment_hash, said.amount_msat, said.description) == (sha256(PREIMAGE), AMOUNT_MSAT, "tea")
    assert (said.node_id, said.timestamp_s) == (bench.backend.node_id, int(bench.runtime.time_s))
    assert said.min_final_cltv_expiry_delta == MIN_FINAL_BLOCKS
    assert said.features == receiving.INVOICE_FEATURES
    other = bolt11.decode(held["bolt11"])
    assert other.payment_secret != said.payment_secret
    assert other.min_final_cltv_expiry_delta == receiving.HELD_FINAL_BLOCKS


async def test_an_invoice_is_paid_once_and_its_record_stays(bench):
    alice = bench.peer("alice")
    await bench.connect(alice, bench.frontend())
    await bench.open_from(alice)
    made = await invoice(bench, preimage=PREIMAGE.hex())
    secret = bolt11.decode(made["bolt11"]).payment_secret
    assert not await pay(bench, alice, b"\1" * 32), "not without its secret"
    assert await pay(bench, alice, secret)
    assert not await pay(bench, alice, secret), "its preimage is sold"
    await pay(bench, alice)
    record = await bench.backend.commands.received(payment_hash=made["payment_hash"])
    assert (record["description"], record["paid"], record["keysend"]) == ("tea", True, False)


@pytest.mark.parametrize("is_keysend", [True, False])
async def test_a_payment_that_was_stored_without_its_fulfill_is_fulfilled_after_a_restart(bench, is_keysend):
    def internal_error(*_, **__):
        raise AssertionError("planted")

    alice = bench.peer("alice")
    await bench.connect(alice, bench.frontend())
    await bench.open_from(alice)
    secret = None
    if not is_keysend:
        secret = bolt11.decode((await invoice(bench, preimage=PREIMAGE.hex()))["bolt11"]).payment_secret
    with planted(normal, "resolve", internal_error):
        assert not await pay(bench, alice, secret)
    await bench.backend.journal.settled()  # as a process does before it exits
    await bench.drop()

    await bench.start()
    await bench.connect(alice, bench.frontend())
    await bench.settle()
    assert (await ask(bench, "received", payment_hash=sha256(PREIMAGE).hex()))["paid"]
    assert (len(alice.told(fx.HtlcFulfilled)), len(alice.told(fx.HtlcFailed))) == (1, 0)


async def listed(bench, state):
    return [each["description"] for each in await ask(bench, "invoices", state=state)]


async def tick_until(bench, condition):
    def is_so():
        bench.backend.receiving.on_tick()
        return condition()

    await bench.until(is_so)
    await bench.settle()


async def test_an_expired_invoice_changes_state_sends_an_event_and_leaves_memory(bench):
    made = {name: await invoice(bench, description=name, expiry_s=s) for name, s in EXPIRIES_S.items()}
    await ask(bench, "cancel", payment_hash=made["void"]["payment_hash"])
    events = await bench.backend.commands.events(kinds=["invoice"])
    await anext(events)
    bench.runtime.time_s += 11
    assert await listed(bench, "open") == ["late"]
    await tick_until(bench, lambda: len(bench.backend.receiving.unsettled()) == 1)
    event = await anext(events)
    assert (event["description"], event["state"], event["expired"]) == ("soon", "expired", True)
    assert [await listed(bench, state) for state in ("expired", "cancelled")] == [["soon"], ["void"]]
    await events.aclose()

    await ask(bench, "cancel", payment_hash=made["soon"]["payment_hash"])
    assert [await listed(bench, state) for state in ("expired", "cancelled")] == [[], ["void", "soon"]]


async def test_invoices_from_before_a_restart_expire_and_are_deleted_in_time(chain, tmp_path, monkeypatch):
    monkeypatch.setattr(invoice_expiry, "MAX_AT_ONCE", 2)
    first = await Bench(tmp_path / "node", chain).start()
    for number in range(5):
        await invoice(first, description=str(number), expiry_s=10 + 100 * (number > 2))
    await invoice(first, description="open", expiry_s=9_000)
    await first.drop()
    bench = await Bench(tmp_path / "node", chain, keep_expired_invoices_s=300).start()
    bench.runtime.time_s += 200

    def stored():
        return sorted(bool(row.expired_s) for row in INVOICES.all.read(bench.backend.store))

    await tick_until(bench, lambda: stored() == [False, *[True] * 5])
    bench.runtime.time_s += 150
    await tick_until(bench, lambda: len(stored()) == 3)
    assert await listed(bench, None) == ["open", "4", "3"]
    assert not bench.runtime.failures
    await bench.drop()
