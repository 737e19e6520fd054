"""Values as people write them, in a file, in --set and in an expectation."""

from pathlib import Path

import pytest
import yaml
from jsonschema import Draft202012Validator

from lnsim.scenario.expectation import parse
from lnsim.scenario.library import json_schema
from lnsim.scenario.load import dump, load
from node.errors import Refused

TEXT = """\
duration_s: 1m30s
warmup_s: 500ms
topology:
  cluster: {backend: {flush_interval_s: 200 ms}}
  peers:
    shops: {count: 2, latency_s: 50ms, channels: {capacity_sat: 0.02 btc, balance: 40%}}
workloads:
  - {run: payments, payers: shops, payees: [shops], rate_per_s: 600/min, amount_msat: 10k sat, timeout_s: 2 min}
  - {run: payments, payers: shops, payees: hub, amount_msat: [1 sat, 2000], stages: [{duration_s: 1s, rate_per_s: 5/s}]}
  - {run: hodl, payers: shops, payees: shops, amount_msat: 5000, hold_s: 1.5s}
  - {run: kill, what: frontend, every_s: 1h}
"""


def loaded(*overrides, text=TEXT):
    return load(Path("s.yaml"), overrides, text=text)


def test_units_and_single_values_are_read_and_fit_the_schema():
    scenario = loaded()
    shops, (first, second, hodl, kill) = scenario.topology.peers["shops"], scenario.workloads
    assert (scenario.duration_s, scenario.warmup_s, hodl.hold_s, kill.every_s) == (90, 0.5, 1.5, 3_600)
    assert scenario.topology.cluster.backend == {"flush_interval_s": 0.2}
    assert (shops.latency_s, shops.channels.capacity_sat, shops.channels.balance) == (0.05, 2_000_000, 0.4)
    assert (first.payers, first.rate_per_s, first.amount_msat, first.timeout_s) == (
        ("shops",),
        10,
        (10**7,) * 2,
        120,
    )
    assert (second.amount_msat, second.stages[0].rate_per_s, hodl.amount_msat) == (
        (1_000, 2_000),
        5,
        (5_000,) * 2,
    )
    assert loaded(text=dump(scenario)) == scenario
    Draft202012Validator(json_schema()).validate(yaml.safe_load(TEXT))


@pytest.mark.parametrize(
    ("setting", "words"),
    [
        ("duration_s=soon", 'duration_s: Expected a duration, got "soon"; write it as 30s'),
        ("duration_s=10 sat", "duration_s: Expected a duration"),
        ("duration_s=0s", "duration_s: .*> 0.0; write for example 30s"),
        ("duration=30s", "is it duration_s"),
        ("workloads[0].rate_per_s=10s", r"workloads\[0\].rate_per_s: .*write it as 10, 10/s"),
        ("workloads[0].keysend=50", r"workloads\[0\].keysend: .*write for example 0.5 or 50%"),
        ("workloads[0].amount_msat=[1, 2, 3]", r"amount_msat: .*a range as \[1k sat"),
        ("workloads[0].amount_msat=10 dollars", "amount_msat.*is not an amount; write it as"),
        ("topology.peers.shops.count=two", "shops.count: .*write for example 1"),
        ("topology.peers.shops.latency_s=5s", "latency_s: .*write for example 50ms"),
        ("workloads[0]={run: payments, payees: hub}", r"write for example payers: \[shops\]"),
        ("expect=[payments.p95 < 500ms]", r"is it payments.p95_s\?"),
        ("expect=[payments.latency.p999_ms < 500]", r"is it payments.p99.9_s\?"),
        ("expect=[payments.p95_s < 5 sat]", "not measured in sat; use s or ms"),
    ],
)
def test_an_error_names_the_field_and_shows_a_valid_value(setting, words):
    with pytest.raises(Refused, match=words):
        loaded(setting)


@pytest.mark.parametrize(
    ("line", "bound"),
    [
        ("payments.p99.99_s < 1min", 60),
        ("payments.p100_s < 250 ms between 500ms and 1m", 0.25),
        ("forwards.hub.fees_msat > 10k sat", 10_000_000),
        ("closes.fees_sat < 1,500", 1_500),
        ("payments.settled >= 10k", 10_000),
        ("payments.settled_per_s > 120/min", 2),
        ("backend.rss_mb.max < 1.5 GB", 1_500),
    ],
)
def test_an_expectation_takes_the_same_units(line, bound):
    assert parse(*loaded(f"expect=[{line!r}]").expect).bound == bound
