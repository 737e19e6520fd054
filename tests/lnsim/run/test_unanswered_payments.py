"""A payment whose call broke off gets its outcome from its payer."""

import lnsim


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
