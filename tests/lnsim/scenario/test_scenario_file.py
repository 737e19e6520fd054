"""A scenario file becomes values; a wrong one is refused with the path of the field and what would be right."""

from pathlib import Path

import pytest

from lnsim.scenario.expectation import parse
from lnsim.scenario.load import dump, load
from lnsim.scenario.model import TorSpec
from lnsim.scenario.workloads import Kill, Payments, TorRestart
from node.errors import Refused

GOOD = """\
# A frontend may die under load:
# no payment is lost.
duration_s: 20
topology:
  peers:
    payers: {count: 3, channels: {each: 2}}
    idle: {count: 5}
workloads:
  - {run: payments, payers: [payers], payees: [payers, hub], rate_per_s: 5}
  - {run: kill, what: frontend, start_s: 5, every_s: 4}
expect:
  - payments.success_ratio >= 0.99
"""
KILL = "{run: kill, what: frontend, start_s: 5, every_s: 4}"


def written(tmp_path: Path, text: str) -> Path:
    path = tmp_path / "churn.yaml"
    path.write_text(text)
    return path


def refusal(tmp_path, text, *overrides):
    path = written(tmp_path, text)
    with pytest.raises(Refused) as refused:
        load(path, overrides)
    return str(refused.value).removeprefix(f"{path}: ")


def test_a_file_is_read_with_its_claim_and_name(tmp_path):
    scenario = load(written(tmp_path, GOOD))
    assert scenario.claim == "A frontend may die under load:\nno payment is lost."
    assert scenario.name == "churn"
    payments, kill = scenario.workloads
    assert isinstance(payments, Payments)
    assert payments.payees == ("payers", "hub")
    assert kill == Kill(what="frontend", start_s=5, every_s=4)
    assert scenario.expect[0] == "payments.success_ratio >= 0.99"


def test_what_is_written_is_read_back(tmp_path):
    scenario = load(written(tmp_path, GOOD))
    text = dump(scenario)
    assert load(written(tmp_path, text)) == scenario
    assert "timeout_s" not in text  # what is at its default is left out


def test_set_reaches_every_field(tmp_path):
    scenario = load(
        written(tmp_path, GOOD),
        ["workloads[0].rate_per_s=50", "topology.cluster.frontends=3", "workloads.1.what=f3", "seed=7"],
    )
    assert scenario.workloads[0].rate_per_s == 50
    assert scenario.workloads[1].what == "f3"
    assert (scenario.seed, scenario.topology.cluster.frontends) == (7, 3)


@pytest.mark.parametrize(
    ("old", "new", "words"),
    [
        (
            "rate_per_s: 5",
            "rate: 5",
            "workloads[0]: Object contains unknown field `rate`; known here: start_s,",
        ),
        ("count: 3", "count: three", "topology.peers.payers.count: Expected `int`, got `str`"),
        (
            "run: kill",
            "run: kil",
            "workloads[1].run: Invalid value 'kil'; known workloads: bitcoind_restart,",
        ),
        (KILL, "{run: force_close, group: payers, by: me}", "workloads[1].by: one of any, hub, peer"),
        (
            "what: frontend",
            "what: f9",
            'workloads[1].what: "f9" is not a process of this scenario; use one of frontend,',
        ),
        (
            "payers: [payers]",
            "payers: [idle]",
            'workloads[0].payers: "idle" is not a group with channels; there are payers',
        ),
        (
            "start_s: 5",
            "start_s: 25",
            "workloads[1].start_s: has to be before the end of the scenario at 20 s",
        ),
        (
            "{each: 2}",
            "{capacity_sat: 2_000_000_000_000}",
            "topology.peers.payers.channels.capacity_sat: Expected `int` <= 1000000000",
        ),
        (
            "count: 3, channels: {each: 2}",
            "count: 40, channels: {each: 2, capacity_sat: 1_000_000_000}",
            "topology.peers: at most 70,000,000,000 sat in all channels",
        ),
        (
            "success_ratio",
            "sucess_ratio",
            "expect[0]: no run measures payments.sucess_ratio; is it payments.success_ratio?",
        ),
        ("0.99", "soon", "expect[0]: 'payments.success_ratio >= soon' is not an expectation; write"),
        ("0.99", "0.99 between 10s and 30s", "expect[0]: between: two moments in order, within the"),
        (
            "0.99",
            "0.99 from 10s",
            "expect[0]: 'payments.success_ratio >= 0.99 from 10s' is not an expectation",
        ),
        ("payments.succ", "burst.payments.succ", "expect[0]: no run measures burst.payments.success_ratio"),
        (
            "rate_per_s: 5",
            "rate_per_s: 5, name: a-b",
            "workloads[0].name: use a unique name of letters, digits and _",
        ),
        (
            "rate_per_s: 5",
            "stages: [{duration_s: 5, target: 9}]",
            "workloads[0].stages[0]: Object contains unknown field `target`; known here: name, duration_s, rate",
        ),
        (
            "rate_per_s: 5",
            "stages: [{duration_s: 25, rate_per_s: 9}]",
            "workloads[0].stages: they end at 25 s, and the scenario at 20 s",
        ),
        (
            "rate_per_s: 5",
            "name: peak, stages: [{name: peak, duration_s: 5, rate_per_s: 9}]",
            "workloads[0].stages[0].name: use a unique name",
        ),
        ("rate_per_s: 5", "rate_per_s: 5, users: 2", "workloads[0].rate_per_s: either rate_per_s or users"),
        (
            "rate_per_s: 5",
            "rate_per_s: 5, prepared: true",
            "workloads[0].prepared: for payments between peers",
        ),
        ("duration_s: 20", "duration_s: -1", "duration_s: Expected `float` > 0.0"),
        (
            "  peers:",
            "  cluster: {backend: {handshakes_per_s: many}}\n  peers:",
            "topology.cluster.backend.handshakes_per_s: Expected",
        ),
        (
            "  peers:",
            "  cluster: {channels: {max_htlcs: 3}}\n  peers:",
            "topology.cluster.channels: Object contains unknown field `max_htlcs`",
        ),
        (
            "  peers:",
            "  peeers:",
            "topology: Object contains unknown field `peeers`; known here: cluster, peers",
        ),
    ],
)
def test_a_wrong_field_is_named_with_what_was_expected(tmp_path, old, new, words):
    assert refusal(tmp_path, GOOD.replace(old, new, 1)).startswith(words)


@pytest.mark.parametrize(
    ("override", "words"),
    [
        ("workloads[7].rate_per_s=1", "--set workloads[7].rate_per_s=1: there is no"),
        ("nonsense", "--set nonsense: write PATH=VALUE"),
        ("workloads[0].rate=1", "workloads[0]: Object contains unknown field `rate`"),
    ],
)
def test_a_wrong_override_is_named(tmp_path, override, words):
    assert refusal(tmp_path, GOOD, override).startswith(words)


def test_all_validation_errors_are_reported_at_once(tmp_path):
    text = GOOD.replace("what: frontend", "what: f9").replace("0.99", "soon")
    paths = [line.partition(":")[0] for line in refusal(tmp_path, text).splitlines()]
    assert paths == ["workloads[1].what", "expect[0]"]


@pytest.mark.parametrize(
    ("text", "bound"), [("95%", 0.95), ("300ms", 0.3), ("2 s", 2.0), ("1_000", 1_000.0), ("95.5 %", 0.955)]
)
def test_a_number_may_have_its_unit(text, bound):
    assert parse(f"payments.x < {text} between 1s and 2").bound == pytest.approx(bound)


@pytest.mark.parametrize(("text", "bound"), [("500ms", 500), ("2s", 2_000), ("40", 40)])
def test_a_duration_is_converted_to_the_unit_of_its_metric(text, bound):
    assert parse(f"f1.link_delay_ms.max < {text}").bound == pytest.approx(bound)


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("payments.failed < 5%", "payments.failed is not measured in %; write the number alone"),
        ("payments.p99_s < 5%", "payments.p99_s is not measured in %; use s or ms"),
        ("payments.settled_per_s.min > 5s", "payments.settled_per_s.min is not measured in s"),
        ("payments.success_ratio > 900ms", "payments.success_ratio is not measured in ms; use %"),
        ("payments.dropped_ratio < 5", "payments.dropped_ratio is between 0 and 1, and never 5"),
    ],
)
def test_a_number_that_does_not_fit_its_metric_is_refused(tmp_path, line, words):
    text = GOOD.replace("payments.success_ratio >= 0.99", line)
    assert refusal(tmp_path, text).startswith(f"expect[0]: {words}")


@pytest.mark.parametrize(
    ("override", "words"),
    [
        (
            "topology.peers.payers.channels.balance=1",
            "balance: 1 leaves the opener 0 sat, and the commitment fee is 944",
        ),
        ("warmup_s=9999", "warmup_s: 9999 s leaves nothing to measure"),
        ("workloads[0].arrivals=even", 'arrivals: "even" is not one of poisson, fixed'),
    ],
)
def test_what_could_not_run_is_refused(tmp_path, override, words):
    with pytest.raises(Refused, match=words):
        load(written(tmp_path, GOOD), [override])


def test_what_is_no_scenario_is_refused(tmp_path):
    assert "invalid YAML" in refusal(tmp_path, "a: [")
    assert "expected a YAML mapping" in refusal(tmp_path, "- 1")
    with pytest.raises(Refused, match="No such file"):
        load(tmp_path / "missing.yaml")


ONION = """\
# Peers come by the onion address.
duration_s: 20
modes: [cluster]
topology:
  cluster: {tor: {check: {fall: 3}}}
  peers: {idle: {count: 5, through: onion}}
workloads:
  - {run: tor_restart, start_s: 5}
"""


def test_an_onion_service_and_what_happens_to_it(tmp_path):
    scenario = load(written(tmp_path, ONION))
    assert scenario.topology.cluster.tor == TorSpec(check={"fall": 3})
    assert scenario.workloads == (TorRestart(start_s=5),)
    assert load(written(tmp_path, dump(scenario))) == scenario


@pytest.mark.parametrize(
    ("old", "new", "words"),
    [
        (
            "modes: [cluster]\n",
            "",
            "modes: [cluster] where topology.cluster.tor is set: world mode has no Tor",
        ),
        ("{tor: {check: {fall: 3}}}", "{}", "topology.peers.idle.through: there is no onion service"),
        (
            "{tor: {check: {fall: 3}}}\n  peers: {idle: {count: 5, through: onion}}",
            "{}",
            "workloads[0].run: there is no tor; topology.cluster.tor: {} makes",
        ),
        ("through: onion", "through: moon", "topology.peers.idle.through: one of direct, onion"),
        ("fall: 3", "fall: 0", "topology.cluster.tor.check.fall: Expected `int` >= 1"),
        ("check: {fall: 3}", "service: {port: 1}", "topology.cluster.tor.service.port: is set by the run"),
        ("check: {fall: 3}", "service: {pow: 1}", "topology.cluster.tor.service: Object contains unknown"),
        ("check: {fall: 3}", "checks: {}", "topology.cluster.tor: Object contains unknown field `checks`"),
    ],
)
def test_an_invalid_onion_service_is_refused(tmp_path, old, new, words):
    assert old in ONION
    assert refusal(tmp_path, ONION.replace(old, new, 1)).startswith(words)
