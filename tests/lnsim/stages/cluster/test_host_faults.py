"""Real processes have the faults of a host too."""

import pytest

import lnsim

pytestmark = pytest.mark.e2e


def test_a_wrong_clock_is_named_and_a_full_disk_loses_nothing():
    paying = {"run": "payments", "payers": "peers", "payees": "hub", "rate_per_s": 2, "arrivals": "fixed"}
    faults = [{"run": "clock_jump", "for_s": 9}, {"run": "disk_fault", "start_s": 10, "for_s": 3}]
    topology = {"cluster": {"frontends": 1}, "peers": {"peers": {"count": 1, "channels": {}}}}
    workloads = [paying | {"start_s": 10, "keysend": 1}, *faults]
    result = lnsim.run({"duration_s": 12, "topology": topology, "workloads": workloads}, seed=1)
    assert result.complaints == []
    assert result.metrics["alarms.named_fault"]
    assert result.metrics["payments.failed"] or result.metrics["payments.max_s"] > 2
