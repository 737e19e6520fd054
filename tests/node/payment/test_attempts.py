"""The records of a payment's and an invoice's HTLCs are bounded, and never lose what brought money."""

from msgspec.structs import replace
from sent_payment import PAYMENT, PREIMAGE, fails, found, path, run

from node.payment import invoice_htlcs, receive
from node.payment.attempts import MAX_FAILED_ATTEMPTS, MAX_FAILURE_BYTES
from node.payment.htlc import HtlcKey
from node.payment.send import (
    ForceClosedPartFulfilled,
    LocalRefusal,
    OutgoingPhase,
    PartFulfilled,
    ReturnPacket,
    SendConstraints,
    StartPayment,
    erased,
)
from node.wire import bolt4

KEY = HtlcKey(bytes(32), True, 7)


def test_only_the_last_failed_attempts_are_kept():
    payment, _ = run(PAYMENT, StartPayment(0.0))
    long_failure = bolt4.encode_failure(bolt4.TemporaryChannelFailure(bytes(5_000)))
    for part_id in range(MAX_FAILED_ATTEMPTS + 5):
        payment, _ = fails(run(payment, found(path()))[0], (1, long_failure), part_id)
    payment, _ = run(payment, found(path()), PartFulfilled(payment.sent_parts, PREIMAGE, 3.0))
    *failed, settled = payment.attempts
    assert [each.part_id for each in failed] == list(range(5, MAX_FAILED_ATTEMPTS + 5))
    assert {(each.failure.hop, len(each.failure.message)) for each in failed} == {(2, MAX_FAILURE_BYTES)}
    assert (settled.failure, settled.height, settled.begun_s, settled.ended_s) == (None, 500, 1.0, 3.0)


def test_an_unreadable_failure_blames_no_hop():
    payment, _ = fails(run(PAYMENT, StartPayment(0.0), found(path()))[0], ReturnPacket(bytes(292)))
    assert (payment.attempts[0].failure.name, payment.attempts[0].failure.hop) == ("unreadable", 0)


def test_a_late_preimage_corrects_the_attempt_and_undoes_a_deletion():
    payment, _ = run(PAYMENT, StartPayment(0.0), found(path()))
    payment, _ = fails(payment, LocalRefusal("closed", KEY), now_s=PAYMENT.deadline_s)
    for failed in (payment, erased(payment)):
        after, _ = run(failed, ForceClosedPartFulfilled(KEY, PREIMAGE, 200.0))
        assert (after.phase, after.is_deleted) == (OutgoingPhase.SETTLED, False)
        assert [(each.failure, each.ended_s) for each in after.attempts] == [(None, 200.0)]


def test_constraints_hold_whatever_found_the_routes():
    for wanted in ({"max_expiry_delta": 119}, {"max_part_msat": 999}, {"last_hop": PAYMENT.source}):
        payment, _ = run(
            replace(PAYMENT, constraints=SendConstraints(**wanted)), StartPayment(0.0), found(path())
        )
        assert (payment.phase, payment.sent_parts) == (OutgoingPhase.FAILED, 0)


def test_a_payer_cannot_grow_an_invoice_without_bound():
    htlcs, empty = (), receive.IncomingPayment(payment_hash=bytes(32))
    for number in range(50):
        key = HtlcKey(bytes(32), False, number)
        terms = {"short_channel_id": 1, "amount_msat": 1, "cltv_expiry": 9, "total_msat": 2}
        arrived = invoice_htlcs.InvoiceHtlcRecord(key=key, accepted_height=1, accepted_s=1.0, **terms)
        joined = replace(empty, parts=(receive.IncomingPart(key, 1, 1, b""),))
        for _ in range(2):  # it arrives again after a restart
            htlcs = invoice_htlcs.updated(htlcs, joined, arrived, 2.0)
    assert [each.failed_s for each in htlcs] == [2.0] * invoice_htlcs.MAX_FAILED_HTLCS + [None]
