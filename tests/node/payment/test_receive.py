"""Receiving: what is claimed, what is refused, and that never both happen."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec import msgpack
from msgspec.structs import replace

from node.channel.deadlines import LAST_CLAIM_BLOCKS
from node.crypto.failures import unwrap_failure
from node.crypto.hashes import sha256
from node.errors import Refused
from node.payment.htlc import FailHtlc, HtlcKey, SettleHtlc
from node.payment.receive import (
    CancelInvoice,
    CheckTimeouts,
    IncomingPayment,
    IncomingPhase,
    InvoiceParams,
    PartArrived,
    SettleHoldInvoice,
    StoreIncomingPayment,
    StorePaymentReceived,
    step,
)
from node.payment.relay import IncomingHtlc
from node.wire.bolt4 import (
    HopPayload,
    IncorrectOrUnknownPaymentDetails,
    MppTimeout,
    PaymentData,
    TemporaryNodeFailure,
    decode_failure,
)

HEIGHT = 100
PREIMAGE = b"\x07" * 32
HASH = sha256(PREIMAGE)
SECRET = b"\x08" * 32
SHARED = b"\x09" * 32
PROMISE = InvoiceParams(
    preimage=PREIMAGE,
    payment_secret=SECRET,
    amount_msat=1_000,
    expires_at_s=5_000,
    min_final_cltv_expiry_delta=40,
)
INVOICED = IncomingPayment(payment_hash=HASH, promise=PROMISE)
HOLDING = replace(INVOICED, promise=replace(PROMISE, hold=True, preimage=None))
NOTHING = IncomingPayment(payment_hash=HASH)


def key(number: int) -> HtlcKey:
    return HtlcKey(b"\x01" * 32, offered=False, htlc_id=number)


def part(number=0, amount=1_000, *, total=1_000, secret=SECRET, expiry=HEIGHT + 40, now_s=4_000.0, **payload):
    data = None if secret is None else PaymentData(secret, total)
    return PartArrived(
        htlc=IncomingHtlc(
            key=key(number), amount_msat=amount, payment_hash=HASH, cltv_expiry=expiry, onion=b""
        ),
        payload=HopPayload(amt_to_forward=amount, outgoing_cltv_value=expiry, payment_data=data, **payload),
        shared_secret=SHARED,
        height=HEIGHT,
        now_s=now_s,
    )


def tick(now_s=0.0, height=HEIGHT):
    return CheckTimeouts(now_s, height)


def said(effect):
    assert isinstance(effect, FailHtlc)
    return decode_failure(unwrap_failure((SHARED,), effect.reason)[1])


def run(payment, *events):
    effects = []
    for event in events:
        payment, more = step(msgpack.decode(msgpack.encode(payment), type=IncomingPayment), event)
        effects += more
    return payment, effects


def stored(amount, keysend=False):
    return StorePaymentReceived(HASH, PREIMAGE, amount, keysend)


def test_a_payment_of_one_part_settles_at_once():
    payment, effects = run(INVOICED, part())
    assert effects == [stored(1_000), SettleHtlc(key(0), PREIMAGE)]
    assert payment.preimage == PREIMAGE


def test_twice_the_amount_is_still_welcome():
    assert run(INVOICED, part(amount=2_000, total=2_000))[1][0] == stored(2_000)


def test_an_invoice_without_an_amount_takes_any():
    payment = replace(INVOICED, promise=replace(PROMISE, amount_msat=None))
    assert run(payment, part(amount=7, total=7))[1][0] == stored(7)


@pytest.mark.parametrize(
    "event",
    [
        part(secret=b"\x00" * 32),  # bolt4.final.secret
        part(secret=None),  # bolt4.final.secret
        part(total=999),  # bolt4.final.too_little
        part(total=2_001),  # bolt4.final.too_little
        part(expiry=HEIGHT + 39),  # bolt4.final.too_soon, bolt2.deadlines.received_too_late
        part(expiry=HEIGHT + 2_017),
        part(now_s=5_001.0),  # bolt11.payment.late
        part(payment_metadata=b"unasked"),
        part(secret=None, keysend_preimage=PREIMAGE),
    ],
    ids=[
        "secret",
        "no secret",
        "too little",
        "too much",
        "too soon",
        "too far",
        "expired",
        "metadata",
        "keysend",
    ],
)
def test_every_mismatch_gives_incorrect_or_unknown_payment_details(event):
    payment, effects = run(INVOICED, event)
    assert payment == INVOICED
    assert [said(e) for e in effects] == [IncorrectOrUnknownPaymentDetails(event.htlc.amount_msat, HEIGHT)]


def test_metadata_must_come_back():
    payment = replace(INVOICED, promise=replace(PROMISE, payment_metadata=b"m"))
    assert isinstance(said(run(payment, part())[1][0]), IncorrectOrUnknownPaymentDetails)
    assert run(payment, part(payment_metadata=b"m"))[1][0] == stored(1_000)


def test_an_htlc_with_an_unknown_hash_fails():  # bolt4.final.unknown
    payment, effects = run(NOTHING, part())
    assert payment.is_blank
    assert said(effects[0]) == IncorrectOrUnknownPaymentDetails(1_000, HEIGHT)


class TestParts:
    def test_all_wait_for_the_last(self):  # bolt4.set.join, bolt4.set.incomplete, bolt4.set.complete
        payment, effects = run(INVOICED, part(0, 400), part(1, 400))
        assert effects == []
        assert payment.deadline_s == 4_060
        payment, effects = run(payment, part(2, 250))
        assert effects == [stored(1_050), *(SettleHtlc(key(n), PREIMAGE) for n in range(3))]

    def test_same_amount_and_hash_are_still_two(self):
        _, effects = run(INVOICED, part(0, 500), part(1, 500))
        assert effects[1:] == [SettleHtlc(key(0), PREIMAGE), SettleHtlc(key(1), PREIMAGE)]

    def test_a_repeated_part_counts_once(self):
        payment, effects = run(INVOICED, part(0, 500), part(0, 500))
        assert effects == []
        assert len(payment.parts) == 1

    def test_an_incomplete_set_fails_with_mpp_timeout(self):  # bolt4.set.timeout
        waiting, _ = run(INVOICED, part(0, 400), part(1, 400, now_s=4_030.0))
        assert run(waiting, tick(4_059.9))[1] == []
        payment, effects = run(waiting, tick(4_060.0))
        assert [said(e) for e in effects] == [MppTimeout()] * 2
        assert payment == INVOICED
        assert run(payment, part(2))[1][0] == stored(1_000)

    def test_blocks_run_out_before_the_time_does(self):  # bolt2.removal.our_expiry
        waiting, _ = run(INVOICED, part(0, 400))
        assert run(waiting, tick(4_001.0, waiting.release_height - 1)) == (waiting, [])
        payment, effects = run(waiting, tick(4_001.0, waiting.release_height))
        assert (payment, [said(e) for e in effects]) == (INVOICED, [MppTimeout()])

    def test_two_totals_fail_the_set(self):  # bolt4.set.totals
        payment, effects = run(INVOICED, part(0, 400), part(1, 400, total=1_500))
        assert [e.key for e in effects] == [key(0), key(1)]
        assert payment == INVOICED

    def test_a_bad_part_leaves_the_others(self):  # bolt4.set.secret
        _, effects = run(INVOICED, part(0, 400), part(1, 600, secret=b"\x00" * 32), part(2, 600))
        assert [type(e) for e in effects] == [FailHtlc, StorePaymentReceived, SettleHtlc, SettleHtlc]
        assert effects[0].key == key(1)

    def test_the_number_of_parts_is_limited(self):
        payment, _ = run(INVOICED, *(part(n, 1) for n in range(100)))
        assert said(run(payment, part(100, 1))[1][0]) == TemporaryNodeFailure()


class TestPaidAlready:
    paid = run(INVOICED, part())[0]

    def test_another_part_is_refused(self):
        payment, effects = run(self.paid, part(1))
        assert payment == self.paid
        assert said(effects[0]) == IncorrectOrUnknownPaymentDetails(1_000, HEIGHT)

    def test_the_same_part_is_claimed_again(self):
        assert run(self.paid, part(0))[1] == [SettleHtlc(key(0), PREIMAGE)]

    def test_a_paid_invoice_does_not_expire(self):
        assert run(self.paid, tick(1e9)) == (self.paid, [])


class TestHold:
    release_height = HEIGHT + 60 - LAST_CLAIM_BLOCKS
    held = run(HOLDING, part(0, 400, expiry=HEIGHT + 90), part(1, 600, expiry=HEIGHT + 60))[0]

    def test_a_complete_set_is_stored_and_kept(self):
        payment, effects = run(HOLDING, part(0, 400), part(1, 600))
        assert effects == [StoreIncomingPayment()]
        assert (payment.status, payment.amount_msat) == ("held", 1_000)
        assert run(payment, tick(1e9), part(0, 400), part(1, 600)) == (payment, [])

    def test_settle(self):
        payment, effects = run(self.held, SettleHoldInvoice(PREIMAGE, HEIGHT))
        assert effects == [stored(1_000), SettleHtlc(key(0), PREIMAGE), SettleHtlc(key(1), PREIMAGE)]
        assert payment.status == "settled"
        assert run(payment, SettleHoldInvoice(PREIMAGE, HEIGHT), tick(1e9, 1_000)) == (payment, [])
        with pytest.raises(Refused, match="paid"):
            step(payment, CancelInvoice(HEIGHT))

    def test_cancel(self):
        payment, effects = run(self.held, CancelInvoice(HEIGHT + 3))
        assert effects[0] == StoreIncomingPayment()
        assert [said(e) for e in effects[1:]] == [
            IncorrectOrUnknownPaymentDetails(amount, HEIGHT + 3) for amount in (400, 600)
        ]
        assert payment.phase is IncomingPhase.CANCELLED
        assert run(payment, CancelInvoice(HEIGHT)) == (payment, [])
        assert isinstance(said(run(payment, part(2))[1][0]), IncorrectOrUnknownPaymentDetails)
        with pytest.raises(Refused, match="cancelled"):
            step(payment, SettleHoldInvoice(PREIMAGE, HEIGHT))

    def test_nothing_is_settled_before_it_is_complete(self):
        with pytest.raises(Refused, match="open"):
            run(HOLDING, part(0, 400), SettleHoldInvoice(PREIMAGE, HEIGHT))

    def test_an_incomplete_set_times_out_as_any(self):
        payment, effects = run(HOLDING, part(0, 400), tick(4_060.0))
        assert (payment, [said(e) for e in effects]) == (HOLDING, [MppTimeout()])

    def test_is_cancelled_before_its_first_htlc_expires(self):  # bolt2.removal.our_expiry
        assert run(self.held, tick(1e9, self.release_height - 1)) == (self.held, [])
        payment, effects = run(self.held, tick(0, self.release_height))
        assert payment.phase is IncomingPhase.CANCELLED
        assert [type(e) for e in effects] == [StoreIncomingPayment, FailHtlc, FailHtlc]

    def test_settling_can_come_too_late(self):
        assert run(self.held, SettleHoldInvoice(PREIMAGE, self.release_height - 1))[0].preimage == PREIMAGE
        with pytest.raises(Refused, match="late"):
            step(self.held, SettleHoldInvoice(PREIMAGE, self.release_height))

    def test_another_part_is_refused(self):
        payment, effects = run(self.held, part(2, 300))
        assert payment == self.held
        assert isinstance(said(effects[0]), IncorrectOrUnknownPaymentDetails)

    def test_an_ordinary_invoice_can_be_cancelled_too(self):
        payment, effects = run(INVOICED, part(0, 400), CancelInvoice(HEIGHT))
        assert payment.status == "cancelled"
        assert [e.key for e in effects[1:]] == [key(0)]


class TestKeysend:
    event = part(secret=None, keysend_preimage=PREIMAGE)

    def test_is_claimed(self):  # bolt4.final.total
        payment, effects = run(NOTHING, self.event)
        assert effects == [stored(1_000, keysend=True), SettleHtlc(key(0), PREIMAGE)]
        assert not payment.is_blank
        assert run(payment, self.event)[1] == [SettleHtlc(key(0), PREIMAGE)]

    @pytest.mark.parametrize(
        "event",
        [
            part(secret=None, keysend_preimage=b"\x01" * 32),
            part(secret=SECRET, total=2_000, keysend_preimage=PREIMAGE),
            part(secret=None, keysend_preimage=PREIMAGE, expiry=HEIGHT + 17),
        ],
        ids=["preimage", "parts", "expiry"],
    )
    def test_is_refused(self, event):
        assert isinstance(said(run(NOTHING, event)[1][0]), IncorrectOrUnknownPaymentDetails)


events = st.lists(
    st.builds(
        part,
        st.integers(0, 6),
        st.sampled_from((1, 300, 500, 1_000)),
        total=st.sampled_from((1_000, 1_000, 1_000, 1_200)),
        secret=st.sampled_from((SECRET, SECRET, SECRET, b"\x00" * 32, None)),
    )
    | st.builds(tick, st.sampled_from((4_010.0, 4_070.0)), st.sampled_from((HEIGHT, HEIGHT, HEIGHT + 10)))
    | st.builds(SettleHoldInvoice, st.just(PREIMAGE), st.sampled_from((HEIGHT, HEIGHT + 10)))
    | st.sampled_from((CancelInvoice(HEIGHT), *[tick()] * 3)),
    max_size=20,
)


@settings(max_examples=200, deadline=None)
@given(st.sampled_from((INVOICED, HOLDING)), events)
def test_a_set_of_parts_is_settled_or_failed_as_a_whole(
    payment, drawn
):  # bolt4.set.incomplete, bolt4.set.complete
    """Claimed sets reach the invoice's amount, and no HTLC is both claimed and failed after it joined."""
    claimed, failed_then, holds = set(), set(), payment is HOLDING
    for event in drawn:
        try:
            payment, effects = step(payment, event)
        except Refused:
            continue
        settled = {e.key for e in effects if isinstance(e, SettleHtlc)}
        failed = {e.key for e in effects if isinstance(e, FailHtlc)}
        assert not settled & failed
        assert not failed & claimed
        assert len(settled) + len(failed) == sum(isinstance(e, SettleHtlc | FailHtlc) for e in effects)
        assert not settled or not holds or isinstance(event, SettleHoldInvoice | PartArrived)
        claimed |= settled
        failed_then |= failed
        if payment.status == "held":
            assert effects == () or StoreIncomingPayment() in effects or isinstance(event, PartArrived)
            assert not claimed
            assert sum(p.amount_msat for p in payment.parts) >= 1_000
        if payment.status == "cancelled":
            assert not claimed
            assert not payment.parts
        if claimed:
            assert payment.preimage == PREIMAGE
            assert sum(p.amount_msat for p in payment.parts) >= 1_000
            assert {p.key for p in payment.parts} >= claimed
