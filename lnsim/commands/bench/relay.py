"""Benchmark: the same payments relayed by our node and by other implementations."""

import asyncio
import os
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any

from msgspec.structs import replace
from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text

from lnsim.commands.bench.floor import commitments_cpu_ms, forward_cpu_ms
from lnsim.commands.bench.forwards import (
    AMOUNT_MSAT,
    CAPACITY_SAT,
    CLUSTER,
    OUR_CAPACITY_SAT,
    PAYMENT_TIMEOUT_S,
    PAYMENTS,
    SEED,
    WARM_UP_S,
    LoadResult,
    cluster_of,
    pay,
    perform,
)
from lnsim.commands.bench.plan import BenchmarkPlan, Figures, RelayLoad
from lnsim.commands.bench.rivals import RivalConfig, running
from lnsim.commands.run.show import QuietDisplay
from lnsim.metrics.recorder import MetricsRecorder
from lnsim.peers.gauges import LoadGeneratorSampler, generator_bottleneck
from lnsim.peers.hub import NodeUnderTest
from lnsim.peers.worker.prepared_payments import MAX_PREPARED
from lnsim.process.api_client import calls
from lnsim.process.waiting import all_of, wait_until
from lnsim.run.context import RunContext
from lnsim.scenario.model import MAX_DURATION_S, ChainSpec, ChannelsSpec, PeersSpec, Scenario, Topology
from lnsim.scenario.stage import PeerNode, Stage
from lnsim.scenario.workloads import BACKEND, Payments
from lnsim.stages.cluster.stage import CHAIN, ClusterStage
from lnsim.stages.real import ProcessStage
from lnsim.stages.target.stage import prepare_target
from lnsim.stages.target.target import RelayProcess
from node.runtime.release import release

ONE_LOAD = (RelayLoad(2, 100),)
# Some nodes are limited by a batching delay, some by a channel's HTLC slots, some by the commitment's size.
SWEEP = (RelayLoad(2, 40), *ONE_LOAD, RelayLoad(2, 400), RelayLoad(8, 200), RelayLoad(8, 600))
PUSHED = 0.9  # of a payee's channel: what can be forwarded to it
SPARE = 2.5  # times the payments that the best rate so far would need: none is made while others are measured
CATCH_UP_S = 0.2  # of single payments after a load: they wait for what the relay has put off, and the next load does not
LONE_PAUSE_S, MIN_LONE = 0.03, 5
POLL_S = 0.5
HINTS_TIMEOUT_S = 60.0  # until a node has sent its peers its channel_update
OURS = "lnsim"


async def run(plan: BenchmarkPlan) -> Figures:
    """For our node, and for each other: what payers get, and what a payment costs the relay, at the node's best load.

    Payers and payees of ours with a channel each, 1,000 sat a payment: one at a time, then each load. Routes
    and onions are made beforehand, and the channels are driven by `lnsim.peers.worker.fast_path`: the relay gets every message and
    every signature that nodes would send it, while payers and payees store nothing, verify one of 16 of its commitments,
    and sign once for several payments. Afterwards their nodes go on with the channels. CPU is user and system of all the
    relay's processes: of ours a backend and two frontends. The generator's is that of the payers, the payees and what
    commands them.
    """
    loads = plan.loads or (SWEEP if plan.rivals else ONE_LOAD)
    figures = {OURS: await _ours(loads, plan.seconds, on_bitcoind=bool(plan.rivals))}
    for name, rival in plan.rivals.items():
        figures[name] = await _rival(name, rival, loads, plan.seconds)
    for target in plan.targets:
        process = RelayProcess.of(target.address, plan.pids)
        scenario = _scenario(loads, CAPACITY_SAT)
        around = partial(
            prepare_target, scenario, SEED, say=QuietDisplay().say, target=target, endpoint=plan.chain
        )
        # two nodes of one kind are told apart by a number
        name = f"{process.name} {len(figures) + 1}" if process.name in figures else process.name
        figures[name] = await perform(around, partial(_through, process.cpu_s, loads, plan.seconds, 0.0))
    return figures


async def _ours(loads: Sequence[RelayLoad], seconds: float, *, on_bitcoind: bool) -> Figures:
    async def stage_of(recorder: MetricsRecorder) -> Stage:
        scenario = _scenario(loads, OUR_CAPACITY_SAT, on_bitcoind=on_bitcoind)
        return ClusterStage(scenario, SEED, recorder, QuietDisplay().say)

    async def measure(context: RunContext) -> Figures:
        found = await _through(partial(_node_cpu_s, cluster_of(context)), loads, seconds, 0.0, context)
        settings = [f"frontends={CLUSTER.frontends}"]
        settings += [f"channels.{name}={value}" for name, value in CLUSTER.channels.items()]
        chain = context.stage.versions.get(CHAIN, "lnsim chain")
        return found | {"version": f"{OURS} {release()}", "chain": chain, "settings": " ".join(settings)}

    return await perform(stage_of, measure)


async def _rival(name: str, rival: RivalConfig, loads: Sequence[RelayLoad], seconds: float) -> Figures:
    async with running(name, rival) as node:

        async def stage_of(recorder: MetricsRecorder) -> Stage:
            stage = await prepare_target(
                _scenario(loads, CAPACITY_SAT), SEED, recorder, QuietDisplay().say, node.target, node.chain
            )
            stage.spare(node.pid)
            return stage

        process = RelayProcess.of(node.target.address, [node.pid])
        found = await perform(stage_of, partial(_through, process.cpu_s, loads, seconds, rival.warm_up_s))
    return found | {
        "version": node.version,
        "chain": node.chain_version,
        "settings": " ".join(rival.settings),
    }


def _scenario(loads: Sequence[RelayLoad], capacity_sat: int, *, on_bitcoind: bool = False) -> Scenario:
    """Each peer is a group. Each payer of each load has a workload, and so its own payments in flight."""
    channel = ChannelsSpec(capacity_sat=capacity_sat, balance=0.0, announce=False)
    pairs = range(max(load.peers for load in loads))
    peers = {f"payer{n}-": PeersSpec(count=1, channels=channel) for n in pairs}
    peers |= {f"payee{n}-": PeersSpec(count=1, channels=replace(channel, balance=PUSHED)) for n in pairs}
    workloads: list[Payments] = []
    for load in loads:
        # small loads take the peers in turns, so that no channel runs dry
        chosen = [(len(workloads) + n) % len(pairs) for n in range(load.peers)]
        payees = tuple(f"payee{n}-" for n in chosen)
        workloads += [replace(PAYMENTS, payers=(f"payer{n}-",), payees=payees, prepared=True) for n in chosen]
    topology = Topology(cluster=CLUSTER, peers=peers, chain=ChainSpec(bitcoind=on_bitcoind))
    return Scenario(duration_s=MAX_DURATION_S, topology=topology, workloads=tuple(workloads))


async def _through(
    cpu_s: Callable[[], float],
    loads: Sequence[RelayLoad],
    seconds: float,
    warm_up_s: float,
    context: RunContext,
) -> Figures:
    """The figures of the load that settles most, with those of all loads. Raises CallFailed."""
    stage = context.stage
    everybody = [node for group in stage.groups.values() for node in group.nodes]
    invoices = {node.name: await hinted_invoice(node) for node in everybody if node.name.startswith("payee")}
    users = [_users(loads, number) for number in range(len(loads))]
    for each in users:  # payers find their routes while they are still whole nodes
        await _prepare(context, each, invoices, 1)
    hub = {"node_id": stage.hub_id, "address": stage.hub_address}
    await all_of(*(node.call("begin_express", **hub) for node in everybody))
    warm = await pay(context, users[-1 if warm_up_s else 0], warm_up_s or min(WARM_UP_S, seconds), invoices)
    per_s, found = warm.settled / warm.duration_s, {}
    unmeasured = [warm, await pay(context, [1], CATCH_UP_S, invoices)]
    await _prepare(context, [1], invoices, round(per_s * seconds))
    alone = await pay(context, [1], seconds, invoices)
    await _prepare(context, [1], invoices, round(seconds / LONE_PAUSE_S) + MIN_LONE)
    lone_cpu_ms = await _lone_cpu_ms(context, cpu_s, seconds, invoices, unmeasured)
    for load, each in zip(loads, users, strict=True):
        await _prepare(context, each, invoices, round(SPARE * per_s * seconds) + load.in_flight)
        figures = found[str(load)] = await _measure(context, cpu_s, each, seconds, invoices)
        figures |= {"peers": load.peers, "in_flight": load.in_flight}
        per_s = max(per_s, figures["settled_per_s"])
        unmeasured.append(await pay(context, [1], CATCH_UP_S, invoices))
    await all_of(*(node.call("end_express") for node in everybody))
    failed = sum(each["failed"] for each in found.values())
    failed += sum(each.failures.total() for each in (alone, *unmeasured))
    return max(found.values(), key=lambda each: each["settled_per_s"]) | {
        "failed": failed,
        "alone_p50_ms": alone.latency_ms(0.5),
        "lone_cpu_ms": lone_cpu_ms,
        "floor_cpu_ms": forward_cpu_ms(),
        "loads": found,
    }


async def _lone_cpu_ms(
    context: RunContext,
    cpu_s: Callable[[], float],
    seconds: float,
    invoices: dict[str, str],
    results: list[LoadResult],
) -> float:
    """Each payment finds the channels idle, so it shares no commitment with the one before.

    The node's CPU in as long a time without payments is subtracted.
    """
    began_s, before_s, settled = time.monotonic(), cpu_s(), 0
    while settled < MIN_LONE or time.monotonic() - began_s < seconds:
        results.append(paid := await pay(context, [1], PAYMENT_TIMEOUT_S, invoices, most=1))
        settled += paid.settled
        await asyncio.sleep(max(LONE_PAUSE_S, paid.latency_ms(0.5) / 1_000))  # for the last revocations
    after_s = cpu_s()
    await asyncio.sleep(time.monotonic() - began_s)
    return max(0.0, after_s - before_s - (cpu_s() - after_s)) / settled * 1_000


def _users(loads: Sequence[RelayLoad], number: int) -> list[int]:
    """Payments in flight for each workload of the scenario, during that load."""
    load = loads[number]
    each, more = divmod(load.in_flight, load.peers)
    return [0] * sum(other.peers for other in loads[:number]) + [each + (n < more) for n in range(load.peers)]


async def _prepare(
    context: RunContext, users: Sequence[int], invoices: Mapping[str, str], count: int
) -> None:
    """Prepare `count` payments in total at the payers of a load."""
    ways = [
        (payer, invoices[payee])
        for spec, in_flight in zip(context.stage.scenario.workloads, users, strict=False)
        if in_flight and isinstance(spec, Payments)
        for payer in context.names(spec.payers)
        for payee in context.names(spec.payees)
    ]
    each = {"amount_msat": AMOUNT_MSAT, "count": min(count // len(ways) + 1, MAX_PREPARED)}
    await all_of(*(context.node(payer).call("prepare", bolt11=bolt11, **each) for payer, bolt11 in ways))


async def hinted_invoice(payee: PeerNode) -> str:
    """An invoice with a route hint, once the payee has the relay's channel_update. Raises CallFailed."""
    bolt11 = ""

    async def shows_the_way() -> bool:
        nonlocal bolt11
        bolt11 = (await calls(payee).invoice(amount_msat=None))["bolt11"]
        return bool((await calls(payee).decode(bolt11=bolt11))["route_hints"])

    await wait_until(shows_the_way, HINTS_TIMEOUT_S, f"the relay's terms at {payee.name}", POLL_S)
    return bolt11


async def _measure(
    context: RunContext,
    cpu_s: Callable[[], float],
    users: Sequence[int],
    seconds: float,
    invoices: dict[str, str],
) -> Figures:
    """Run one load, and measure the CPU use of the relay, the load generator and the machine."""
    assert isinstance(context.stage, ProcessStage), "benchmarks run in real processes"
    workers, recorder = context.stage.workers_host.measured(), MetricsRecorder(time.monotonic)
    gauge = LoadGeneratorSampler(recorder, time.monotonic)
    before = await _commitments(context)
    gauge.sample(workers)
    before_s = cpu_s()
    paid = await pay(context, users, seconds, invoices)
    relay_s = cpu_s() - before_s
    gauge.sample(workers)
    commitments = await _commitments(context) - before
    signed, verified = commitments["signed"] / paid.settled, commitments["verified"] / paid.settled
    shares = recorder.metrics()
    share = shares.get("generator.machine_share.mean", 0.0)
    return {
        "settled_per_s": paid.settled / paid.duration_s,
        "failed": paid.failures.total(),
        "p50_ms": paid.latency_ms(0.5),
        "p99_ms": paid.latency_ms(0.99),
        "relay_cpu_ms": relay_s / paid.settled * 1_000,
        "commitments": signed + verified,
        "cryptography_cpu_ms": forward_cpu_ms() + commitments_cpu_ms(signed, verified),
        "generator_cpu_ms": share * (os.cpu_count() or 1) * paid.duration_s / paid.settled * 1_000,
        "generator_share": share,
        "generator_limits": float(bool(generator_bottleneck(shares))),
    }


async def _commitments(context: RunContext) -> Counter[str]:
    """How many commitments the relay has signed and verified so far, in all its channels."""
    nodes = [node for group in context.stage.groups.values() for node in group.nodes]
    return sum(map(Counter, await all_of(*(node.call("express_commitments") for node in nodes))), Counter())


def _node_cpu_s(cluster: NodeUnderTest) -> float:
    return sum(cluster.supervisor.children[name].usage().cpu_s for name in (BACKEND, *cluster.frontends))


# Relays side by side, a row for each node.

COLUMNS = ("load", "settled/s", "failed", "p50", "p99", "CPU each", "alone: p50", "lone CPU", "generator")
NOTES = (
    "load: the node's best, as PEERS:PAYMENTS, payers (and as many payees) and payments in flight",
    "failed: at all loads; alone: one payment at a time",
    "CPU each: of the node's processes, for a payment",
    "lone CPU: the same for a payment that finds the node idle, which is the usual case",
    "generator: what making these payments took of this machine",
)


def relays(figures: Mapping[str, Mapping[str, Any]]) -> RenderableType:
    """Render the result of `run`: each node's best load, all loads, the settings, and generator warnings."""
    table = _table("node", *COLUMNS)
    for name, found in figures.items():
        table.add_row(
            Text(name, "bold"),
            str(RelayLoad(found["peers"], found["in_flight"])) if "peers" in found else "",
            f"{found['settled_per_s']:.0f}",
            f"{found['failed']}",
            _time(found["p50_ms"]),
            _time(found["p99_ms"]),
            f"{found['relay_cpu_ms']:.2f} ms",
            _time(found["alone_p50_ms"]),
            f"{found['lone_cpu_ms']:.1f} ms" if "lone_cpu_ms" in found else "",
            f"{found['generator_share']:.0%}",
        )
    parts: list[RenderableType] = [table, *_loads(figures), Text()]
    parts += [Text(line) for line in _context(figures)]
    parts += [Text(note, "bright_black") for note in NOTES]
    if limited := [name for name, found in figures.items() if found["generator_limits"]]:
        parts.append(Text(f"! the generator limited {', '.join(limited)}: the node may do more", "yellow"))
    return Group(*parts)


def _loads(figures: Mapping[str, Mapping[str, Any]]) -> list[RenderableType]:
    loads = list(figures[OURS].get("loads", ()))
    if len(loads) < 2:
        return []
    table = _table("settled/s (CPU each)", *loads)
    for name, found in figures.items():
        cells = (
            f"{each['settled_per_s']:.0f} ({each['relay_cpu_ms']:.2f} ms)" for each in found["loads"].values()
        )
        table.add_row(Text(name, "bold"), *cells)
    return [Text(), table]


def _context(figures: Mapping[str, Mapping[str, Any]]) -> Iterator[str]:
    """Lines of context: the cryptographic lower bound, throughput ratios and settings."""
    ours = figures[OURS]
    if floor_ms := ours.get("floor_cpu_ms"):
        times = ours["relay_cpu_ms"] / floor_ms
        yield f"The cryptography alone takes {floor_ms:.2f} ms (2 signatures, 2 verifications, 1 onion); {OURS} takes {times:.1f} times that."
    for load, found in ours.get("loads", {}).items():
        if own_ms := found.get("cryptography_cpu_ms"):
            yield (
                f"With the {found['commitments']:.2f} commitments of a forward at {load}, it takes {own_ms:.2f} ms; "
                f"{OURS} takes {found['relay_cpu_ms'] / own_ms:.1f} times that."
            )
    if others := {name: found["settled_per_s"] for name, found in figures.items() if name != OURS}:
        ratios = (f"{ours['settled_per_s'] / per_s:.1f} times {name}" for name, per_s in others.items())
        yield f"Throughput of {OURS}: {', '.join(ratios)}."
    for found in figures.values():
        if "settings" in found:
            yield f"{found['version']} on {found['chain']}: {found['settings']}"


def _table(*columns: str) -> Table:
    table = Table(*columns, box=None, pad_edge=False, header_style="bright_black")
    for column in table.columns[1:]:
        column.justify = "right"
    return table


def _time(milliseconds: float) -> str:
    return f"{milliseconds / 1_000:.2f} s" if milliseconds >= 1_000 else f"{milliseconds:.0f} ms"
