"""Which entry of a payer's list belongs to a payment whose call broke off."""

from lnsim.peers.foreign.driver import SentPayment
from lnsim.run.checks.ledger import UnansweredPayment
from lnsim.stages.target.unanswered import match_listed


def matched(payments, listed):
    unanswered = [UnansweredPayment("ben", msat, payment_hash, print) for msat, payment_hash in payments]
    pairs = match_listed(unanswered, [SentPayment(*entry) for entry in listed], {"ben": "02"})
    return [(payment.payment_hash, entry and entry.payment_hash) for payment, entry in pairs]


def test_a_keysend_does_not_take_the_entry_of_an_invoice():
    assert matched([(5, ""), (5, "a")], [("a", "02", 5, "settled")]) == [("a", "a"), ("", None)]


def test_keysends_take_each_entry_once_and_settled_ones_first():
    listed = [
        ("settled", "02", 5, "settled"),
        ("pending", "02", 5, "pending"),
        ("failed", "02", 5, "failed"),
        ("elsewhere", "03", 5, "settled"),
        ("larger", "02", 6, "settled"),
        ("of LND", "", 5, "settled"),
        ("of CLN", "02", 0, "pending"),
    ]
    hashes = [payment_hash for _, payment_hash in matched([(5, "")] * 5, listed)]
    assert hashes == ["settled", "pending", "of LND", "of CLN", None]
