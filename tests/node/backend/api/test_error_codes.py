"""Codes are for programs: they stay, each is documented, and payments of older releases get theirs."""

import msgspec
import pytest
from databases import SqlitePlace
from sending_node import invoice

from lndapi.handlers.attempts import shown_payment
from lndapi.protos.lightning_pb2 import PaymentFailureReason
from node.backend.api.handlers.attempts import payment_details
from node.backend.store import migrations
from node.backend.store.tables import PAYMENTS, PaymentRow
from node.errors import ErrorCode
from node.payment.send import OutgoingPayment, OutgoingPhase

RELEASED = """
    refused invalid_argument unauthorized forbidden unknown_call not_found already_exists limit_reached key_reused
    outcome_unknown misconfigured database_unavailable stopping internal_error peer_not_connected channel_not_found
    channel_unavailable channel_closed invoice_expired invoice_not_held hold_expired invoice_settled already_paid
    payment_in_flight allowance_exceeded no_route insufficient_balance timeout incorrect_payment_details payee_rejected
    route_failed payment_error
"""


def test_no_code_is_removed_and_each_is_described():
    assert set(RELEASED.split()) <= {code.value for code in ErrorCode}
    assert all(code.description.endswith(".") and code.name.lower() == code for code in ErrorCode)
    assert (ErrorCode.parse("no_route"), ErrorCode.parse("of_a_later_release")) == (ErrorCode.NO_ROUTE, None)


@pytest.mark.parametrize(
    ("reason", "lnd_reason"),
    [
        ("timed out (last: no route)", "TIMEOUT"),
        ("payee: IncorrectOrUnknownPaymentDetails 0x400f", "INCORRECT_PAYMENT_DETAILS"),
        ("our channels can send 5 msat now, reserves kept back", "INSUFFICIENT_BALANCE"),
        ("no usable channel", "INSUFFICIENT_BALANCE"),
        ("no route (last: payee: MppTimeout 0x0017)", "NO_ROUTE"),
        ("too many parts", "ERROR"),
    ],
)
def test_a_payment_stored_without_a_code_keeps_its_lnd_failure_reason(tmp_path, reason, lnd_reason):
    failed = msgspec.structs.replace(invoice(), phase=OutgoingPhase.FAILED, last_reason=reason)
    old = msgspec.msgpack.decode(msgspec.msgpack.encode(failed))
    del old["failure_code"]
    store = SqlitePlace(tmp_path).open()
    store.commit([(PAYMENTS.put, [PaymentRow(failed.payment_hash, 0, msgspec.msgpack.encode(old), 1)])])
    migrations._code_payments(store.rows)
    (row,) = PAYMENTS.all.read(store)
    store.close()
    view = payment_details(msgspec.msgpack.decode(row.data, type=OutgoingPayment), row.turn)
    assert PaymentFailureReason.Name(shown_payment(view).failure_reason) == f"FAILURE_REASON_{lnd_reason}"
