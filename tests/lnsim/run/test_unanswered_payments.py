"""A payment whose call broke off gets its outcome from its payer."""

from functools import partial

import lnsim
from lnsim.run.checks.ledger import ExpectedBalances, UnansweredPayment


def test_a_restart_leaves_no_payment_unknown():
    both = ["shops", "hub"]
    workloads = [
        {"run": "payments", "payers": both, "payees": both, "rate_per_s": 12, "keysend": 0.4, "offers": 0.3},
        {"run": "kill", "what": "backend", "start_s": 1},
    ]
    topology = {"peers": {"shops": {"count": 1, "channels": {}, "latency_s": 0.1}}}
    result = lnsim.run({"duration_s": 2, "topology": topology, "workloads": workloads}, world=True, seed=1)
    assert result.holds, result.complaints
    counts = {name.removeprefix("payments."): value for name, value in result.metrics.items()}
    assert counts["unknown"] == counts["pending"] == 0
    assert counts["settled"] >= counts["settled_unseen"] > 0
    assert counts["settled"] + counts["failed"] == counts["started"]


async def test_a_payer_that_others_use_is_asked_by_hash_alone():
    class Payer:
        async def call(self, _name, **_arguments):
            statuses = {"paid": "settled", "stuck": "running", "of the application": "settled"}
            shared = {"destination": "02", "amount_msat": 5, "fee_msat": 1}
            return [shared | {"payment_hash": key, "status": status} for key, status in statuses.items()]

    ledger, outcomes = ExpectedBalances({"hub": Payer()}, {"shop": "02"}), {}
    for key in ("paid", "stuck", "unsent", ""):
        ledger.unknown("hub", UnansweredPayment("shop", 5, key, partial(outcomes.__setitem__, key)))
    await ledger.learn_by_hash("hub")
    ledger.give_up_unanswered()
    statuses = {key: outcome.status for key, outcome in outcomes.items()}
    assert statuses == {"paid": "settled", "stuck": "unknown", "unsent": "failed", "": "unknown"}
    assert not ledger.moved_msat
