"""Kill a frontend under load in a deterministic simulation, at two payment rates: python run_scenario.py"""

import sys

import lnsim

SCENARIO = {
    "duration_s": 6,
    "topology": {"cluster": {"frontends": 2}, "peers": {"shops": {"count": 2, "channels": {}}}},
    "workloads": [
        {"run": "payments", "payers": ["shops"], "payees": ["shops"], "rate_per_s": 1},
        {"run": "kill", "what": "frontend", "start_s": 2},
    ],
    "expect": ["payments.settled > 0"],
}

if __name__ == "__main__":
    for rate in (2, 5):
        result = lnsim.run(SCENARIO, world=True, seed=1, overrides={"workloads[0].rate_per_s": rate})
        print(f"{rate} a second: {result.metrics['payments.settled']:.0f} payments settled")
        if not result.holds:
            failed = [check.text for check in (*result.expectations, *result.invariants) if not check.holds]
            sys.exit(f"failed: {failed + result.complaints}")
