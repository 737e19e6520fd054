"""A node as a relay: the same payments through ours, and through any other that is there already."""

import asyncio
import os
import secrets
import time
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any

from msgspec import Struct

from lnsim.commands.bench.measure import percentile
from lnsim.commands.bench.plan import Plan
from lnsim.metrics.recorder import Recorder
from lnsim.peers.generator import limit
from lnsim.process.api_client import CallFailed
from lnsim.process.loop import run as run_loop
from lnsim.process.waiting import all_of, wait_until
from lnsim.run.builder import Builder
from lnsim.scenario.model import ChannelsSpec, ClusterSpec, PeersSpec, Scenario, Topology
from lnsim.scenario.stage import PeerNode, Stage
from lnsim.stages.cluster.stage import ClusterStage
from lnsim.stages.target.chain import TargetChain
from lnsim.stages.target.relay_process import RelayProcess
from lnsim.stages.target.stage import TargetStage
from lnsim.stages.target.target import ChainEndpoint, Target, greet

PAYERS, PAYEES = "payers", "payees"
EACH = 2  # nodes, each with a channel of its own
SLOTS = 483  # BOLT 2: most HTLCs that one side may offer
CAPACITY_SAT = 16_000_000  # LND takes no larger one as it comes
PUSHED = 0.9  # of a payee's channel: what can be forwarded to it
AMOUNT_MSAT = 1_000_000  # above every dust limit, so each HTLC has an output, a script and a signature
IN_FLIGHT = 100
PREPARED_PER_S = 1_000  # payments: none has to be made while others are measured
WARM_UP_S = 1.0
SAMPLE_S = 0.5
RETURN_TIMEOUT_S = 60.0  # until all nodes have their channels back
HINTS_TIMEOUT_S = 60.0  # until a node has told its peers what it asks for a forward
PAYMENT_TIMEOUT_S = 120.0
RUN_ID_SIZE = 4
SEED = 0
OURS = "lnsim"

Figures = dict[str, Any]


class Relay(Struct, frozen=True):
    """A node with payers and payees around it."""

    stage: Stage
    cpu_s: Callable[[], float]  # what its processes have used so far

    def nodes(self, group: str) -> Sequence[PeerNode]:
        return self.stage.groups[group].nodes

    @property
    def everybody(self) -> Sequence[PeerNode]:
        return (*self.nodes(PAYERS), *self.nodes(PAYEES))


def run(plan: Plan) -> Figures:
    """For our node, and for each that is aimed at: what payers get, and what a payment costs the relay.

    Two payers and two payees of ours with a channel each, 1,000 sat a payment: one at a time, then 100 in flight. Routes
    and onions are made beforehand, and the channels are driven by `lnsim.peers.worker.express`: the relay gets every message and
    every signature that nodes would send it, while payers and payees store nothing, verify one of 16 of its commitments,
    and sign once for several payments. Afterwards their nodes go on with the channels. CPU is user and system of all the
    relay's processes: of ours a backend and two frontends. The generator's is that of the payers, the payees and what
    commands them.
    """
    return run_loop(_run(plan))


async def _run(plan: Plan) -> Figures:
    ours = ClusterStage(_scenario(), SEED, _recorder(), _ignore)
    figures = {OURS: await _through(Relay(ours, ours.node_cpu_s), plan.seconds)}
    others = plan.others
    for target in others.targets:
        assert others.chain is not None, "a target without its chain was let through"
        process = RelayProcess.of(target.address, others.pids)
        stage = await _around(target, others.chain)
        figures[_named(process.name, figures)] = await _through(Relay(stage, process.cpu_s), plan.seconds)
    return figures


async def _around(target: Target, endpoint: ChainEndpoint) -> TargetStage:
    """Raises Refused where the node or its chain does not answer."""
    network = await greet(target, secrets.token_bytes)
    chain = TargetChain(endpoint, secrets.token_hex(RUN_ID_SIZE))
    await chain.check(changes_fees=False)
    return TargetStage(_scenario(), SEED, _recorder(), _ignore, target=target, network=network, chain=chain)


def _named(name: str, taken: Figures) -> str:
    """Two nodes of one kind are told apart by a number."""
    return name if name not in taken else f"{name} {len(taken) + 1}"


def _scenario() -> Scenario:
    payers = ChannelsSpec(capacity_sat=CAPACITY_SAT, balance=0.0, announce=False)
    payees = ChannelsSpec(capacity_sat=CAPACITY_SAT, balance=PUSHED, announce=False)
    return Scenario(
        duration_s=1.0,
        topology=Topology(
            cluster=ClusterSpec(channels={"max_accepted_htlcs": SLOTS}),
            peers={
                PAYERS: PeersSpec(count=EACH, channels=payers),
                PAYEES: PeersSpec(count=EACH, channels=payees),
            },
        ),
    )


def _recorder() -> Recorder:
    return Recorder(time.monotonic)


def _ignore(kind: str, text: str) -> None:
    """Whatever goes wrong shows in the figures' absence."""


async def _through(relay: Relay, seconds: float) -> Figures:
    """All up, measured, and down again. Raises CallFailed, ProcessFailed."""
    stage = relay.stage
    try:
        await stage.start()
        await Builder(stage, _ignore).build()
        invoices = await _prepare(relay, seconds)
        await _set_out(relay)
        payers = relay.nodes(PAYERS)
        await _load(payers, invoices, 1, WARM_UP_S)
        alone = await _load(payers[:1], invoices, 1, seconds)
        figures = {**await _measure(relay, invoices, seconds), "alone_p50_ms": _milliseconds(alone, 0.5)}
        await _return(relay)
        return figures
    finally:
        await stage.stop()


async def _prepare(relay: Relay, seconds: float) -> Sequence[str]:
    """Every payer knows its way to every payee, and has the payments ready; invoices of the payees."""
    invoices = await all_of(*map(_hinted, relay.nodes(PAYEES)))
    count = round(PREPARED_PER_S * (seconds + WARM_UP_S) / EACH**2)
    await all_of(
        *(
            payer.call("prepare", bolt11=bolt11, amount_msat=AMOUNT_MSAT, count=count)
            for payer in relay.nodes(PAYERS)
            for bolt11 in invoices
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


async def _set_out(relay: Relay) -> None:
    """From now on the channels cost payers and payees little."""
    hub = {"node_id": relay.stage.hub_id, "address": relay.stage.hub_address}
    await all_of(*(node.call("begin_express", **hub) for node in relay.everybody))


async def _return(relay: Relay) -> None:
    """Whole nodes again, which the relay finds where it left them. Raises CallFailed where the two don't agree."""
    await all_of(*(node.call("end_express") for node in relay.everybody))

    async def usable() -> bool:
        answers = await all_of(*(node.call("channels") for node in relay.everybody))
        return all(channel["usable"] for channels in answers for channel in channels)

    await wait_until(usable, RETURN_TIMEOUT_S, "channels usable again", SAMPLE_S)


async def _measure(relay: Relay, invoices: Sequence[str], seconds: float) -> Figures:
    """With many in flight. What the generator itself takes is looked at all the while."""
    sampling = asyncio.create_task(_sample(relay.stage))
    try:
        before_s = relay.cpu_s()
        result = await _load(relay.nodes(PAYERS), invoices, IN_FLIGHT // EACH, seconds)
        relay_s = relay.cpu_s() - before_s
    finally:
        sampling.cancel()
        await asyncio.gather(sampling, return_exceptions=True)
    metrics = relay.stage.recorder.metrics()
    settled, duration_s = result["settled"], result["duration_s"]
    share = metrics.get("generator.machine_share.mean", 0.0)
    return {
        "settled_per_s": settled / duration_s,
        "failed": result["failed"],
        "p50_ms": _milliseconds(result, 0.5),
        "p99_ms": _milliseconds(result, 0.99),
        "relay_cpu_ms": relay_s / settled * 1_000,
        "generator_cpu_ms": share * (os.cpu_count() or 1) * duration_s / settled * 1_000,
        "generator_share": share,
        "generator_limits": float(bool(limit(metrics))),
    }


async def _sample(stage: Stage) -> None:
    while True:
        await stage.sample()
        await asyncio.sleep(SAMPLE_S)


async def _load(
    payers: Sequence[PeerNode], invoices: Sequence[str], in_flight: int, seconds: float
) -> Figures:
    """All of these payers at once, so many payments of each in flight. Raises CallFailed where none settled."""
    plan = {
        "bolt11": invoices,
        "amount_msat": [AMOUNT_MSAT, AMOUNT_MSAT],
        "in_flight": in_flight,
        "for_s": seconds,
        "prepared": True,
    }
    try:
        async with asyncio.timeout(seconds + PAYMENT_TIMEOUT_S):
            results = await all_of(*(payer.call("load", **plan) for payer in payers))
    except TimeoutError as error:
        raise CallFailed("some payments have no end") from error
    reasons = sum((Counter(result["reasons"]) for result in results), Counter[str]())
    settled = sum(result["settled"] for result in results)
    if not settled:
        raise CallFailed(f"no payment settled: {dict(reasons)}")
    return {
        "settled": settled,
        "failed": sum(result["failed"] for result in results),
        "duration_s": max(result["duration_s"] for result in results),
        "latencies_us": [latency for result in results for latency in result["latencies_us"]],
    }


def _milliseconds(result: Figures, share: float) -> float:
    return percentile(result["latencies_us"], share) / 1_000
