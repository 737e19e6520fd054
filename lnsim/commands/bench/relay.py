"""A node as a relay, as a scenario: the same payments through ours, and through any other that is there already."""

import asyncio
import os
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from msgspec.structs import replace
from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text

from lnsim.commands.bench.forwards import (
    AMOUNT_MSAT,
    CAPACITY_SAT,
    CLUSTER,
    PAYMENTS,
    SEED,
    WARM_UP_S,
    cluster_of,
    pay,
    perform,
)
from lnsim.commands.bench.plan import Figures, Plan
from lnsim.commands.run.show import Quiet
from lnsim.metrics.recorder import Recorder
from lnsim.peers.gauges import limit
from lnsim.peers.hub import Hub
from lnsim.process.waiting import all_of, wait_until
from lnsim.run.context import Context
from lnsim.scenario.model import MAX_DURATION_S, ChannelsSpec, PeersSpec, Scenario, Topology
from lnsim.scenario.stage import PeerNode, Stage
from lnsim.scenario.workloads import BACKEND
from lnsim.stages.cluster.stage import ClusterStage
from lnsim.stages.target.stage import aim
from lnsim.stages.target.target import RelayProcess

PAYERS, PAYEES = (
    ("one", "other"),
    "payees",
)  # each payer is a group, so that it has its own payments in flight
EACH = 2  # payers, and payees
PUSHED = 0.9  # of a payee's channel: what can be forwarded to it
IN_FLIGHT = 100
PREPARED_PER_S = 1_000  # payments: none has to be made while others are measured
SAMPLE_S = 0.5
HINTS_TIMEOUT_S = 60.0  # until a node has told its peers what it asks for a forward
OURS = "lnsim"

CHANNEL = ChannelsSpec(capacity_sat=CAPACITY_SAT, balance=0.0, announce=False)
PEERS = dict.fromkeys(PAYERS, PeersSpec(count=1, channels=CHANNEL))
PEERS[PAYEES] = PeersSpec(count=EACH, channels=replace(CHANNEL, balance=PUSHED))
SCENARIO = Scenario(
    duration_s=MAX_DURATION_S,
    topology=Topology(cluster=CLUSTER, peers=PEERS),
    workloads=tuple(replace(PAYMENTS, payers=(payer,), payees=(PAYEES,), prepared=True) for payer in PAYERS),
)


async def run(plan: Plan) -> Figures:
    """For our node, and for each that is aimed at: what payers get, and what a payment costs the relay.

    Two payers and two payees of ours with a channel each, 1,000 sat a payment: one at a time, then 100 in flight. Routes
    and onions are made beforehand, and the channels are driven by `lnsim.peers.worker.express`: the relay gets every message and
    every signature that nodes would send it, while payers and payees store nothing, verify one of 16 of its commitments,
    and sign once for several payments. Afterwards their nodes go on with the channels. CPU is user and system of all the
    relay's processes: of ours a backend and two frontends. The generator's is that of the payers, the payees and what
    commands them.
    """

    async def ours(recorder: Recorder) -> Stage:
        return ClusterStage(SCENARIO, SEED, recorder, Quiet().say)

    figures = {OURS: await perform(ours, partial(_through, None, plan.seconds))}
    for target in plan.targets:
        process = RelayProcess.of(target.address, plan.pids)
        around = partial(aim, SCENARIO, SEED, say=Quiet().say, target=target, endpoint=plan.chain)
        # two nodes of one kind are told apart by a number
        name = f"{process.name} {len(figures) + 1}" if process.name in figures else process.name
        figures[name] = await perform(around, partial(_through, process, plan.seconds))
    return figures


async def _through(process: RelayProcess | None, seconds: float, context: Context) -> Figures:
    """`process` is the relay's, where that is not ours. Raises CallFailed."""
    stage, warm_up_s = context.stage, min(WARM_UP_S, seconds)
    everybody = [node for group in PEERS for node in context.whole(group)]
    invoices = await _prepare(context, warm_up_s + seconds)
    hub = {"node_id": stage.hub_id, "address": stage.hub_address}
    await all_of(*(node.call("begin_express", **hub) for node in everybody))
    await pay(context, [1] * EACH, warm_up_s, invoices)
    alone = await pay(context, [1], seconds, invoices)
    cpu_s = process.cpu_s if process else partial(_node_cpu_s, cluster_of(context))
    figures = await _measure(context, cpu_s, seconds, invoices)
    await all_of(*(node.call("end_express") for node in everybody))
    return {**figures, "alone_p50_ms": alone.latency_ms(0.5)}


async def _prepare(context: Context, seconds: float) -> dict[str, str]:
    """Every payer knows its way to every payee, and has the payments ready; invoices by payee."""
    invoices = {payee.name: await _hinted(payee) for payee in context.whole(PAYEES)}
    count = round(PREPARED_PER_S * seconds / EACH**2)
    await all_of(
        *(
            context.node(payer).call("prepare", bolt11=bolt11, amount_msat=AMOUNT_MSAT, count=count)
            for payer in context.names(PAYERS)
            for bolt11 in invoices.values()
        )
    )
    return invoices


async def _hinted(payee: PeerNode) -> str:
    """An invoice that shows the way, once the relay has told what it asks for. Raises CallFailed."""
    bolt11 = ""

    async def shows_the_way() -> bool:
        nonlocal bolt11
        bolt11 = (await payee.call("invoice", amount_msat=None))["bolt11"]
        return bool((await payee.call("decode", bolt11=bolt11))["route_hints"])

    await wait_until(shows_the_way, HINTS_TIMEOUT_S, f"the relay's terms at {payee.name}", SAMPLE_S)
    return bolt11


async def _measure(
    context: Context, cpu_s: Callable[[], float], seconds: float, invoices: dict[str, str]
) -> Figures:
    """With many in flight. What the generator itself takes is looked at all the while."""
    sampling = asyncio.create_task(_sample(context.stage))
    try:
        before_s = cpu_s()
        paid = await pay(context, [IN_FLIGHT // EACH] * EACH, seconds, invoices)
        relay_s = cpu_s() - before_s
    finally:
        sampling.cancel()
        await asyncio.gather(sampling, return_exceptions=True)
    metrics = context.stage.recorder.metrics()
    share = metrics.get("generator.machine_share.mean", 0.0)
    return {
        "settled_per_s": paid.settled / paid.duration_s,
        "failed": paid.failures.total(),
        "p50_ms": paid.latency_ms(0.5),
        "p99_ms": paid.latency_ms(0.99),
        "relay_cpu_ms": relay_s / paid.settled * 1_000,
        "generator_cpu_ms": share * (os.cpu_count() or 1) * paid.duration_s / paid.settled * 1_000,
        "generator_share": share,
        "generator_limits": float(bool(limit(metrics))),
    }


def _node_cpu_s(cluster: Hub) -> float:
    return sum(cluster.supervisor.children[name].usage().cpu_s for name in (BACKEND, *cluster.frontends))


async def _sample(stage: Stage) -> None:
    while True:
        await stage.sample()
        await asyncio.sleep(SAMPLE_S)


# Relays side by side, a row for each node.

COLUMNS = ("settled/s", "failed", "p50", "p99", "CPU each", "alone: p50", "generator")
NOTES = (
    "100 payments in flight; alone: one at a time",
    "CPU each: of the node's processes, for a payment",
    "generator: what making these payments took of this machine",
)


def relays(figures: Mapping[str, Mapping[str, Any]]) -> RenderableType:
    """Of `lnsim.commands.bench.relay`; where the generator was what limited, that is said."""
    table = Table("node", *COLUMNS, box=None, pad_edge=False, header_style="bright_black")
    for column in table.columns[1:]:
        column.justify = "right"
    for name, found in figures.items():
        table.add_row(
            Text(name, "bold"),
            f"{found['settled_per_s']:.0f}",
            f"{found['failed']}",
            _time(found["p50_ms"]),
            _time(found["p99_ms"]),
            f"{found['relay_cpu_ms']:.2f} ms",
            _time(found["alone_p50_ms"]),
            f"{found['generator_share']:.0%}",
        )
    limited = [name for name, found in figures.items() if found["generator_limits"]]
    notes = [Text(), *(Text(note, "bright_black") for note in NOTES)]
    if limited:
        notes.append(Text(f"! the generator limited {', '.join(limited)}: the node may do more", "yellow"))
    return Group(table, *notes)


def _time(milliseconds: float) -> str:
    return f"{milliseconds / 1_000:.2f} s" if milliseconds >= 1_000 else f"{milliseconds:.0f} ms"
