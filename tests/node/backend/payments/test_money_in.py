"""Invoices over time, and hashes that come twice."""

import pytest
from backend_bench import Bench
from incoming_payments import AMOUNT_MSAT, PREIMAGE, invoice, pay

from node.backend.payments import receiving
from node.channel.deadlines import MIN_FINAL_BLOCKS
from node.crypto.hashes import sha256
from node.errors import Refused
from node.payment import invoice as bolt11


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
