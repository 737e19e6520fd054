"""Checks that a run had the network and the load that its scenario declares, since all its figures assume so."""

from collections.abc import Iterator, Mapping

from lnsim.report.result import Check
from lnsim.scenario.expectation import parse
from lnsim.scenario.metrics import UNEXPECTED_DROPS
from lnsim.scenario.model import Scenario

BUILT, OFFERED = "the network was built as declared", "the load was offered"
NO_LOAD = "no payment, gossip update or reconnection was due"
# What was not sent, what was, and its name. A frontend that restarts holds some back, so a run fails only if it is most.
OF_LIGHT_PEERS = (
    ("storm.held", ("storm.fresh", "storm.duplicate", "storm.invalid"), "gossip updates"),
    ("swarm.churn_skipped", ("swarm.churned",), "reconnections"),
)


def missing_peers(scenario: Scenario, connected: Mapping[str, int]) -> Iterator[str]:
    """The groups of light peers that did not all connect, unless an expectation says how many should."""
    for group, spec in scenario.topology.peers.items():
        declared, count, metric = spec.count, connected.get(group, spec.count), f"swarm.{group}.ready"
        if count < declared and not _expects(scenario, metric):
            yield (
                f"{count:,} of the {declared:,} light peers of {group} connected; raise the connection limits "
                f"of the node and its balancer, or expect {metric}.max >= {count}"
            )


def offered(scenario: Scenario, metrics: Mapping[str, float]) -> Check | None:
    """None if no load was due."""
    due, short = metrics.get("payments.offered", 0), []
    if dropped := metrics.get(UNEXPECTED_DROPS):
        short.append(f"{dropped:,.0f} payments were dropped")
    for unsent_metric, sent_metrics, what in OF_LIGHT_PEERS:
        unsent, sent = metrics.get(unsent_metric, 0), sum(metrics.get(name, 0) for name in sent_metrics)
        due += unsent + sent
        if unsent > sent and not _expects(scenario, unsent_metric):
            short.append(f"only {sent:,.0f} of {sent + unsent:,.0f} {what} ({unsent_metric})")
    return Check(OFFERED, not short, "; ".join(short) or None) if due or short else None


def _expects(scenario: Scenario, metric: str) -> bool:
    return any(parse(line).metric.startswith(metric) for line in scenario.expect)
