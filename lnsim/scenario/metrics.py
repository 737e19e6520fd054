"""The names of all metrics that a run can produce, so that a typo is reported before the run."""

import re
from collections.abc import Iterable, Iterator, Mapping
from difflib import get_close_matches

from lnsim.metrics.recorder import FAILURES, PERCENTILE
from lnsim.scenario import workloads as wl
from lnsim.scenario.clusters import cpu_limits, other_processes
from lnsim.scenario.model import OURS, Scenario
from lnsim.scenario.network import node_names
from lnsim.scenario.policies import forwarders
from lnsim.scenario.rules import rules_of
from lnsim.scenario.scopes import name_of, scopes

ANY_PERCENTILE = re.compile(r"(?P<name>.+)[._]p(?P<percent>\d{1,5}(?:[._]\d+)?)(?:_?m?s)?(?:\.[a-z]+)?")
OF_A_GAUGE = ("last", "max", "mean", "min")
OF_TIMES = ("count", "max_s", "mean_s", "p50_s", "p90_s", "p99_s")
OF_A_PROCESS = ("cpu_share", "rss_mb", "log_kb_per_s")
OF_A_LIMITED_PROCESS = ("quota_share", "throttled_share", "starved_share")
OF_A_FRONTEND = (
    *OF_A_PROCESS, "sessions", "link_delay_ms", "kib_per_session",
    "messages_in_per_s", "messages_out_per_s", "bytes_in_per_s", "bytes_out_per_s",
)  # fmt: skip
FORWARDS = "forwards."  # then a node, and for the figures of a channel its name
OF_A_FORWARDER = ("count", "volume_msat", "fees_msat", "failed")
OF_A_CHANNEL = ("count", "volume_msat", "fees_msat", "incoming_msat")
ALL_FRONTENDS = "frontend"
PROCESSES = (wl.BACKEND, "chain", "database", "links", "workers", "tor", "lntor")

SOAK, GROWTH = "soak.", "growth."  # of the workload `growth`: its samples, and how much they grew
CALL_COST, WORST_CALL = "cost.", "worst_call_share"
DATABASE_BYTES, PER_PAYMENT = "database.bytes", "database.per_payment_bytes"
CONTAINER, WORST_CONTAINER = "container.", "worst_container"  # of a world
WALLET_HISTORY, DAILY_TOTALS, LARGE_CACHES = KEPT = (
    "wallet_history",
    "daily_totals",
    "large_caches",
)  # are meant to grow
PAGE = {"count": 10}
TIMED_READS: dict[str, dict[str, int]] = {
    "getinfo": {}, "alarms": {}, "peers": {}, "channels": {}, "wallet": {}, "countpayments": {}, "coins": {},
    "invoices": PAGE, "payments": PAGE, "forwards": PAGE, "transactions": PAGE,
}  # fmt: skip
TIMED_CALLS = (*TIMED_READS, "invoice", "pay", "forward")
# Real processes have memory_mb and fds. A world has the entries of containers, sockets and tasks.
HELD = tuple(
    f"{process}.{what}"
    for process in (wl.BACKEND, "frontends")
    for what in ("memory_mb", "fds", "entries", "tasks")
)

DERIVED = ("pending", "success_ratio", "dropped_ratio", "offered_per_s", "settled_per_s")  # these may fall
DROPS = ("dropped", "dropped_ratio", "shed")  # an expectation on one of them allows dropping
UNEXPECTED_DROPS = "payments.dropped_unexpectedly"
INTERRUPTED = "interrupted_turns"  # of a Python workload: how long they had lasted
# A count of zero says nothing unless one of these happened.
TRIALS = {"payments": ("attempted", "shed"), "ping": ("answered", "late", "wrong"), "hodl": ("attempted",)}
MISHAPS = ("failed", "unknown", "dropped", "shed", "pending", "late", "wrong")
PAYMENT_TIMES = ("payments", "payments.service", "payments.time_to_fail", "payments.pending_age")
COUNTS = {
    "payments": (
        "offered", "started", "dropped", "settled", "failed", "unknown", "pending", "attempted", "shed", "multipart",
        "sent_msat", "settled_unseen", "settled_in_window", "success_ratio", "dropped_ratio", "offered_per_s",
        "settled_per_s", "to_offers",
    ),
    "backend": ("takeovers",),
    "hodl": ("attempted", "settled", "failed", "unknown"),
    "wallets": ("left", "paid_away", "channels_bought"),
    "channels": ("opened", "not_opened", "never_usable", "closed"),
    "closes": (
        "forced", "cheated", "withheld", "contested", "given_way", "nothing_to_steal", "fees_sat", "left_sat", "unclaimed_msat",
        "claim_reorgs", "punished_by_tower",
        "stuck_htlcs",
    ),
    "splices": ("signed", "bumped", "refused", "interrupted", "completed", "payments"),
    "dual_opens": ("signed", "bumped", "refused", "interrupted", "completed", "matched"),
    "soak": ("samples", "failed"),
    "skipped": ("days", "blocks"),
    "alarms": ("named_fault",),
    "habits": ("shown", "not_shown"),
    "edge_cases": ("passed", "inconclusive"),
    "possible_payments": ("settled", "failed", "skipped"),
    "invalid_htlcs": ("rejected", "inconclusive"),
    "withdrawals": ("sent", "refused", "bumped"),
    "deposits": ("confirmed", "replaced"),
    "fundings": ("sent", "refused", "double_spent"),
    "claims": ("at_stake_sat", "fees_sat", "lost_sat", "oracle_fees_sat", "oracle_lost_sat", "lnd_model_fees_sat", "lnd_model_lost_sat", "eclair_model_fees_sat", "eclair_model_lost_sat"),
    "bitcoind": ("failed_calls", "failovers"),
    "ping": ("answered", "late", "wrong"),
    "swarm": ("lost", "refused", "errors", "warnings", "churned", "churn_skipped"),
    "sync": ("incomplete", "messages", "bytes"),
    "storm": ("fresh", "duplicate", "invalid", "held"),
    "onion_messages": ("sent", "held", "received"),
    "gossip": ("invalid_received",),
    "rude": ("skipped", "endured", "closed", "refused", "errors", *wl.Rude().ways),
    "onion": ("streams", "streams_failed", "address_changes", "circuits_closed"),
}  # fmt: skip
TIMES = (
    *PAYMENT_TIMES, "generator.lag", "reconnect", "handshake", "ping", "sync", "gossip.propagation",
    "onion.stream", "onion.failing", "onion.reachable", "onion.put_back",
    *(f"rude.{way}" for way in wl.Rude().ways),
)  # fmt: skip
GAUGES = (
    "payments.offered_per_s", "payments.dropped_per_s",
    "payments.settled_per_s", "payments.failed_per_s", "payments.in_flight", "payments.p50_s", "payments.p99_s",
    "backend.commits_per_s", "chain.height", "gossip.propagation.p50_s", "gossip.propagation.p99_s",
    "onion.client_circuits", "onion.targets_up", "generator.machine_share", "generator.busiest_share",
    "machine.busy_share",
)  # fmt: skip


def is_metric(name: str, scenario: Scenario) -> bool:
    own = tuple(f"{name_of(each)}." for each in scenario.workloads if isinstance(each, wl.Script))
    is_scripted = name.startswith(own) and not name.startswith(tuple(f"{each}payments." for each in own))
    return is_scripted or name.startswith(FAILURES) or _usual(name) in set(_names(scenario))


def closest(name: str, scenario: Scenario) -> str:
    """What was probably meant, or nothing."""
    return nearest(name, _names(scenario))


def nearest(name: str, known: Iterable[str]) -> str:
    names = sorted(set(known))
    if asked := ANY_PERCENTILE.fullmatch(name):  # it keeps its percentile, whatever else is corrected
        percent = asked["percent"].replace("_", ".")
        percent = f"{percent[:2]}.{percent[2:]}" if percent.isdigit() and int(percent) > 100 else percent
        times = [each.removesuffix(".p50_s") for each in names if each.endswith(".p50_s")]
        base = re.sub(r"\.(latency|duration)$", "", asked["name"])
        return next((f"{each}.p{percent}_s" for each in get_close_matches(base, times, n=1)), "")
    return next(iter(get_close_matches(name, names, n=1)), "")


def is_counter(name: str) -> bool:
    """Whether it is 0 in a run that did not count it."""
    prefix, _, last = name.rpartition(".")
    if name.startswith(FORWARDS):  # missing where a history was lost
        return False
    if name.startswith(FAILURES):
        return True
    if last == "count":
        return prefix in TIMES or prefix.partition(".")[2] in PAYMENT_TIMES
    kind = "payments" if prefix.endswith(".payments") else prefix
    return last in COUNTS.get(kind, ()) and not last.endswith(("_ratio", "_per_s"))


def uncounted(metrics: Mapping[str, float]) -> dict[str, float]:
    """The counters that stayed at 0, of each kind of which the run counted anything."""
    prefixes = {
        name.rpartition(".")[0] for name in metrics if is_counter(name) and not name.endswith(".count")
    }
    names = (
        f"{prefix}.{last}"
        for prefix in prefixes
        if not f"{prefix}.".startswith(FAILURES)
        for last in COUNTS[prefix.rpartition(".")[2]]
    )
    return {name: 0.0 for name in names if is_counter(name) and name not in metrics}


def grows(name: str) -> bool:
    """Whether the metric can only increase during a run."""
    *before, last = name.split(".")
    kind = before[-1] if before else ""
    return last in ("count", "max", "max_s") or (last in COUNTS.get(kind, ()) and last not in DERIVED)


def shrinks(name: str, bound: float) -> bool:
    """Whether it can only decrease, as far as this bound goes: a success ratio never returns to 100%."""
    return name.endswith(".min") or (name.endswith("success_ratio") and bound >= 1)


def trials(name: str) -> list[str]:
    """For a counter of failures, the counters of the attempts; nothing for any other metric."""
    prefix, _, last = name.rpartition(".")
    counters = TRIALS.get(prefix.rpartition(".")[2], ()) if last in MISHAPS else ()
    return [f"{prefix}.{each}" for each in counters]


def _usual(name: str) -> str:
    """Map any percentile to p50, since a metric that has one percentile has all."""
    asked = PERCENTILE.fullmatch(name)
    return f"{asked['name']}.p50_{asked['unit']}" if asked else name


def _names(scenario: Scenario) -> Iterator[str]:
    yield from (f"{kind}.{name}" for kind, names in COUNTS.items() for name in names)
    yield from (name for workload in scenario.workloads for name in rules_of(workload).counters)
    yield from (f"{name}.{figure}" for name in TIMES for figure in OF_TIMES)
    yield from (f"{name}.{figure}" for name in _gauges(scenario) for figure in OF_A_GAUGE)
    if any(isinstance(each, wl.Growth) for each in scenario.workloads):
        costs = [CALL_COST + name for name in TIMED_CALLS]
        yield from (GROWTH + name for name in (*HELD, PER_PAYMENT, WORST_CALL, WORST_CONTAINER, *KEPT))
        yield from (f"{GROWTH}{name}_share" for name in costs)
        yield from (
            f"{SOAK}{name}.{figure}" for name in (*HELD, *costs, DATABASE_BYTES) for figure in OF_A_GAUGE
        )
    for node, ends in forwarders(scenario.topology).items():
        yield from (f"{FORWARDS}{node}.{figure}" for figure in OF_A_FORWARDER)
        yield from (f"{FORWARDS}{node}.{end.name}.{figure}" for end in ends for figure in OF_A_CHANNEL)
    for scope in scopes(scenario):
        yield from (f"{scope}payments.{name}" for name in COUNTS["payments"])
        yield from (f"{scope}{name}.{figure}" for name in PAYMENT_TIMES for figure in OF_TIMES)


def _gauges(scenario: Scenario) -> Iterator[str]:
    yield from GAUGES
    frontends = (f"f{number}" for number in range(1, scenario.topology.cluster.frontends + 1))
    yield from (f"{name}.{what}" for name in (ALL_FRONTENDS, *frontends) for what in OF_A_FRONTEND)
    neighbours = (
        name
        for group, spec in scenario.topology.peers.items()
        if spec.implementation != OURS
        for name in node_names(group, spec)
    )
    processes = (*PROCESSES, *neighbours, *other_processes(scenario.topology), *scenario.topology.nodes)
    yield from (f"{name}.{what}" for name in processes for what in OF_A_PROCESS)
    cluster = scenario.topology.cluster
    limited = (*cpu_limits(cluster), *([ALL_FRONTENDS] if cluster.hosts.frontend_cores else []))
    yield from (f"{name}.{what}" for name in limited for what in OF_A_LIMITED_PROCESS)
    yield from (
        f"swarm.{group}.{what}"
        for group in (*scenario.topology.peers, "rude")
        for what in ("connected", "ready")
    )
