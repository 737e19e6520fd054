"""Makes the same payments with our sender and two reference senders, and checks ours against its goal."""

import gc
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import islice, product
from statistics import fmean, median
from typing import NamedTuple

from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text

from lnsim.commands.bench.measure import cpu_s, percentile
from lnsim.commands.bench.payments import network as networks
from lnsim.commands.bench.payments.oracle import (
    MODELS,
    HiddenState,
    PaymentTask,
    SimulatedNetwork,
    hide,
    orders,
)
from lnsim.commands.bench.payments.ours import NodeSender
from lnsim.commands.bench.payments.reference import BaselineSender, OmniscientSender
from lnsim.commands.bench.plan import BenchmarkPlan, Figures
from node.errors import Refused

AMOUNTS_SAT = (10_000, 100_000, 1_000_000, 4_000_000)
GRAPH_SEED = 1
INTERVAL_S = 60.0  # between the payments of a payer that remembers
MAX_GAP_PERCENT = 2.0  # to the sender that knows all balances
MAX_SLICE_MS = 10.0


class SenderResult(NamedTuple):
    is_paid: bool
    htlcs: int
    fee_ppm: float
    cpu_s: float


def run(plan: BenchmarkPlan) -> Figures:
    """Each seed hides other balances, takes other nodes offline and draws other payments. Raises Refused."""
    if plan.graph_file is None:
        network = networks.generated(GRAPH_SEED, plan.channels, plan.nodes)
    else:
        network = networks.imported(plan.graph_file)
    ours = NodeSender(network)
    gc.freeze()  # as a backend does once it has loaded its graph
    try:
        return _compare(plan, network, ours)
    finally:
        gc.unfreeze()


def _compare(plan: BenchmarkPlan, network: networks.BenchmarkGraph, ours: NodeSender) -> Figures:
    ours.rebuild()
    senders: dict[str, NodeSender | BaselineSender] = {
        "ours": ours,
        "baseline": BaselineSender(network),
        "omniscient": OmniscientSender(network),
    }
    figures: Figures = {}
    for model, amount_sat in product(MODELS, AMOUNTS_SAT):
        outcomes: dict[str, list[SenderResult]] = defaultdict(list)
        for seed in range(plan.first_seed, plan.first_seed + plan.seeds):
            hidden = hide(network, model, seed)
            drawn = list(
                islice(orders(network, hidden, amount_sat, seed, one_payer=plan.remembers), plan.payments)
            )
            for name, sender in senders.items():
                outcomes[name] += _pay(sender, network, hidden, drawn, remembers=plan.remembers)
        if outcomes["ours"]:
            figures.setdefault(model, {})[str(amount_sat)] = _summary(outcomes)
    if not figures:
        raise Refused(
            f"no node of this graph can be paid {AMOUNTS_SAT[0]:,} sat over another; use a larger graph"
        )
    slices_ms = [each_s * 1_000 for each_s in ours.slices_s]
    return {
        "graph": {"channels": network.channels, "nodes": network.nodes},
        "slice_cpu_ms": {"p50": median(slices_ms), "p99": percentile(slices_ms, 0.99), "max": max(slices_ms)},
        **figures,
    }


def _pay(
    sender: NodeSender | BaselineSender,
    network: networks.BenchmarkGraph,
    first: HiddenState,
    drawn: Sequence[PaymentTask],
    *,
    remembers: bool,
) -> Iterator[SenderResult]:
    hidden = first
    for number, order in enumerate(drawn):
        if not (remembers and number):
            hidden = first._replace(balance_msat=first.balance_msat.copy())
            sender.forget()
        oracle, began_s = SimulatedNetwork(network, hidden, order, INTERVAL_S * (number + 1)), cpu_s()
        sender.pay(oracle)
        yield SenderResult(
            oracle.is_paid, oracle.sent, oracle.end() * 1e6 / order.amount_msat, cpu_s() - began_s
        )


def _summary(outcomes: dict[str, list[SenderResult]]) -> Figures:
    """Fees count only payments that every sender completed, since the others are the expensive ones."""
    is_common = [all(each.is_paid for each in same) for same in zip(*outcomes.values(), strict=True)]
    figures: Figures = {"payments": len(is_common)}
    for name, found in outcomes.items():
        figures[name] = {
            "paid_percent": 100 * fmean(each.is_paid for each in found),
            "htlcs": fmean(each.htlcs for each in found),
            "cpu_ms": 1_000 * fmean(each.cpu_s for each in found),
        }
        if fees := [each.fee_ppm for each, counts in zip(found, is_common, strict=True) if counts]:
            figures[name] |= {"fee_p50_ppm": median(fees), "fee_mean_ppm": fmean(fees)}
    return figures


def misses(found: Figures) -> list[str]:
    """The goals that are missed, for one balance model and amount."""
    ours, baseline = found["ours"], found["baseline"]
    goals = {
        "paid": ours["paid_percent"] >= baseline["paid_percent"],
        "gap": ours["paid_percent"] >= found["omniscient"]["paid_percent"] - MAX_GAP_PERCENT,
        "HTLCs": ours["htlcs"] < baseline["htlcs"] or ours["htlcs"] == 1,  # no payment takes fewer
        "fees": all(ours.get(fee, 0) <= baseline.get(fee, 0) for fee in ("fee_p50_ppm", "fee_mean_ppm")),
    }
    return [name for name, is_met in goals.items() if not is_met]


def show(figures: Figures) -> RenderableType:
    graph, slices = figures["graph"], figures["slice_cpu_ms"]
    title = f"payments, on {graph['channels']:,} channels between {graph['nodes']:,} nodes"
    table = Table(
        "payments", "sender", title=title, title_justify="left", pad_edge=False, collapse_padding=True
    )
    for column in ("paid", "HTLCs", "fee p50\nppm", "mean\nppm", "CPU\nms"):
        table.add_column(column, justify="right")
    table.add_column("goal")
    for model in MODELS:
        for amount_sat, found in figures.get(model, {}).items():
            missed = misses(found)
            verdict = Text(f"missed: {', '.join(missed)}", "red") if missed else Text("met", "green")
            labels = f"{int(amount_sat):,} sat", model, f"n = {found['payments']:,}"
            for label, name in zip(labels, ("ours", "baseline", "omniscient"), strict=True):
                each = found[name]
                fees = (
                    f"{each[fee]:,.0f}" if fee in each else "-" for fee in ("fee_p50_ppm", "fee_mean_ppm")
                )
                cells = f"{each['paid_percent']:.1f}%", f"{each['htlcs']:.2f}", *fees, f"{each['cpu_ms']:.0f}"
                table.add_row(label, name, *cells, verdict if name == "ours" else "")
            table.add_section()
    goal = (
        "Goal: the baseline's success with fewer HTLCs and no higher fees, and a gap of at most "
        f"{MAX_GAP_PERCENT:.0f} points to the omniscient sender."
    )
    stall = (
        f"CPU of one slice of a search: p50 {slices['p50']:.1f} ms, p99 {slices['p99']:.1f} ms, "
        f"longest {slices['max']:.1f} ms (goal: {MAX_SLICE_MS:.0f} ms)."
    )
    return Group(table, Text(goal, "dim"), Text(stall, "green" if slices["max"] <= MAX_SLICE_MS else "red"))
