"""Where msat are missing, the payment is named whose ends tell two stories."""

from lnsim.process.api_client import CallFailed
from lnsim.run.checks.invariants import mismatched_payments
from lnsim.run.checks.ledger import ExpectedBalances
from lnsim.stages.world.loop import run

HASH = "ab" * 32
NODE_IDS = {"hub": "0", "ann": "1", "ben": "2"}


class Told:
    """A node with its answers."""

    def __init__(self, **answers):
        self.answers = answers

    async def call(self, name, **arguments):
        if name not in self.answers:
            raise CallFailed("nothing of the kind")
        return self.answers[name]


def payment(status):
    return {
        "payment_hash": HASH,
        "destination": "2",
        "status": status,
        "amount_msat": 5_000,
        "fee_msat": 7,
        "parts": 1,
    }


def ledger(status, *forwards):
    nodes = {
        "hub": Told(forwards=list(forwards)),
        "ann": Told(payments=[payment(status)]),
        "ben": Told(received={"paid": True}),
    }
    return ExpectedBalances(nodes, NODE_IDS)


FORWARD = {"in_msat": 5_007, "out_msat": 5_000, "in_channel": "1x1x1", "out_channel": "2x1x1"}


def test_matching_reports_are_no_mismatch():
    assert run(mismatched_payments(ledger("settled", FORWARD))) == []


def test_a_payment_that_arrived_and_failed_is_named():
    assert run(mismatched_payments(ledger("failed"))) == [
        "payment abababab of 5,000 msat: ann says failed, ben that it was paid"
    ]


def test_a_forward_that_was_earned_with_twice_is_named():
    assert (
        run(mismatched_payments(ledger("settled", FORWARD, FORWARD)))
        == ["hub: a forward of 5,007 msat from 1x1x1 to 2x1x1, and no payment of one part that large"] * 2
    )


def test_a_payment_to_a_blinded_offer_is_compared_with_its_issuer_or_not_at_all():
    balances = ledger("settled", FORWARD)
    balances.nodes["ann"].answers["payments"][0].update(destination="blinded", offer_id="cd")
    assert run(mismatched_payments(balances)) == []

    balances.offers["cd"] = "ben"
    assert run(mismatched_payments(balances)) == []
    balances.nodes["ben"].answers["received"] = {"paid": False}
    assert run(mismatched_payments(balances)) == [
        "payment abababab of 5,000 msat: ann says settled, ben that it was not"
    ]


def test_a_contested_payment_is_no_mismatch():
    told = ledger("failed")
    told.contested[HASH] = "ben"
    assert run(mismatched_payments(told)) == []
