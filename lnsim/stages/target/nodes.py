"""A run among nodes that are already running: they pay each other, and their own payment lists check our counts."""

import asyncio
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial

from lnsim.metrics.recorder import MetricsRecorder
from lnsim.peers.foreign.driver import SentPayment
from lnsim.peers.foreign.running.client import RunningNode, RunningNodeClient, RunningNodeInfo
from lnsim.peers.foreign.running.core_lightning import CoreLightningClient
from lnsim.peers.foreign.running.eclair import EclairClient
from lnsim.peers.foreign.running.lnd import LndClient
from lnsim.peers.foreign.running.ours import LnnodeClient
from lnsim.peers.gauges import LoadGeneratorSampler, ProcessSampler
from lnsim.process.api_client import CallFailed, CallUnanswered
from lnsim.process.waiting import all_of, wait_until
from lnsim.report.result import Check
from lnsim.run.builder import NetworkBuilder, Say
from lnsim.run.checks.ledger import UNKNOWN, ExpectedBalances, LateOutcome
from lnsim.run.context import RunContext, WorkloadTasks
from lnsim.run.derived_metrics import PaymentRateSampler
from lnsim.run.runner import ScenarioRun, Timeline
from lnsim.scenario import workloads as wl
from lnsim.scenario.model import NodeSpec, Scenario
from lnsim.scenario.network import SinglePeerSpec
from lnsim.scenario.policies import ChannelEnd
from lnsim.scenario.running import NODE_ID, is_driven
from lnsim.scenario.stage import PeerGroup, Stage
from lnsim.stages.target.local_process import LocalProcess
from lnsim.stages.target.unanswered import match_listed
from node.errors import Refused
from node.inputs.addresses import shown
from node.inputs.text import printable, quoted

CLIENTS: Mapping[str, Callable[[NodeSpec], RunningNodeClient]] = {
    "lnd": LndClient,
    "cln": CoreLightningClient,
    "eclair": EclairClient,
    "lnsim": LnnodeClient,
}
# Any other name is refused, so that no spelling of mainnet gets through.
TEST_NETWORKS = ("regtest", "signet", "testnet", "testnet3", "testnet4", "simnet")
KEYSEND_SETTINGS = {"lnd": "--accept-keysend", "eclair": "eclair.features.keysend=optional"}
REMEDIES = {
    "lnd": "check that it is unlocked, that this is its gRPC address, and that cert and macaroon are its own",
    "cln": "check that this is its gRPC address or RPC socket, and that the certificates are its own",
    "eclair": "check that its API is enabled at this URL, and the password",
    "lnsim": "check that this is its API's address, and the password",
}
LISTS_AGREE = (
    "each node's own list has the payments that we count as settled, and none that we count as failed"
)
LISTING_S = 10.0  # a node may answer a payment before it lists it
RESTART_S = 60.0  # for a payer whose calls broke off to answer again
POLL_S = 0.5


class RunningNodesStage(Stage):
    """A stage of already running nodes. It has no hub, chain or processes of its own."""

    def __init__(
        self, scenario: Scenario, seed: int, recorder: MetricsRecorder, nodes: Mapping[str, RunningNode]
    ) -> None:
        super().__init__(scenario, seed, recorder)
        self.nodes = nodes
        self.groups = {name: PeerGroup(name, SinglePeerSpec(), [node]) for name, node in nodes.items()}
        self._gauges = ProcessSampler(recorder, time.monotonic)
        self._generator = LoadGeneratorSampler(recorder, time.monotonic)
        self._processes: dict[str, list[LocalProcess]] = {}

    async def start(self) -> None:
        found = LocalProcess.of(self.scenario.topology.nodes)
        self._processes = {name: [process] for name, process in found.items()}

    async def stop(self) -> None:
        await asyncio.gather(*(node.client.close() for node in self.nodes.values() if node.client))

    def left_over(self) -> int:
        return 0

    async def sample(self) -> None:
        for (
            process,
        ) in self._processes.values():  # in a thread: a look at all processes would delay payments
            await asyncio.to_thread(process.measure)
        self._gauges.processes(self._processes)
        self._generator.sample(())


class RunningNodesRun(ScenarioRun):
    """A run among running nodes.

    It builds no network, and reconciles no balances: others may use them too.
    """

    stage: RunningNodesStage

    async def _build(self) -> NetworkBuilder:
        return NetworkBuilder(self.stage, self._say)

    async def _middle(self, opened: Mapping[tuple[str, str], ChannelEnd], timeline: Timeline | None) -> None:
        stage = self.stage
        workloads = (each for each in stage.scenario.workloads if isinstance(each, wl.Payments | wl.Script))
        payers = list(dict.fromkeys(stage.nodes[name] for each in workloads for name in each.payers))
        before = [{entry.payment_hash for entry in sent} for sent in await all_of(*map(_sent, payers))]
        ledger = ExpectedBalances(
            stage.nodes, {node.name: node.node_id for node in stage.nodes.values()}, hub_alone=False
        )
        self._clock.restart()
        self.judge.begin()
        rates = PaymentRateSampler(stage.recorder, self._clock)
        self.context = RunContext(
            stage, ledger, self._clock, rates, WorkloadTasks(), self._origin.payment_log, logs_routes=False
        )
        self.phase = "running"
        await self._workloads(self.context, timeline)
        self.phase = "checking"
        found = await all_of(*map(partial(self._reconcile, ledger), payers, before))
        self._unmet = set()
        self._checks.append(
            Check(LISTS_AGREE, all(agrees for agrees, _ in found), ", ".join(text for _, text in found))
        )

    async def _reconcile(
        self, ledger: ExpectedBalances, node: RunningNode, before: set[str]
    ) -> tuple[bool, str]:
        names = [name for name, named in self.stage.nodes.items() if named is node]
        has_unanswered = any(map(ledger.has_unanswered, names))
        entries: list[SentPayment] = []
        listed: set[str] = set()

        async def is_final() -> bool:
            nonlocal entries, listed
            entries = [entry for entry in await _sent(node) if entry.payment_hash not in before]
            listed = {entry.payment_hash for entry in entries if entry.status == "settled"}
            is_waiting = has_unanswered and any(entry.status == "pending" for entry in entries)
            return node.settled <= listed and not is_waiting

        if has_unanswered:
            with suppress(CallFailed):
                await wait_until(partial(_answers, node), RESTART_S, "restarted", POLL_S)
        if not await is_final():  # if the node is gone, that is the run's complaint
            with suppress(CallFailed):
                await wait_until(is_final, LISTING_S, "listed", POLL_S)
        _record_unanswered(ledger, node, names, entries)
        missing, wrong = node.settled - listed, node.failed & listed
        others = len(listed - node.settled - wrong)
        self.stage.recorder.count("payments.settled_unseen", min(others, node.unresolved))
        if others > node.unresolved:
            self.stage.warnings.append(
                f"{node.name} lists {others - node.unresolved:,} more settled payments than we saw; does something else use it?"
            )
        if missing or wrong:
            return False, f"{node.name} lacks {len(missing):,} and has settled {len(wrong):,} that failed"
        return True, f"{node.name} {len(node.settled):,}"


def _record_unanswered(
    ledger: ExpectedBalances, node: RunningNode, names: list[str], entries: list[SentPayment]
) -> None:
    assert node.client is not None
    answered = node.settled | node.failed
    unanswered = [payment for name in names for payment in ledger.take_unanswered(name)]
    unclaimed = (entry for entry in entries if entry.payment_hash not in answered)
    for payment, entry in match_listed(unanswered, unclaimed, ledger.node_ids):
        if entry is None:
            payment.record(LateOutcome("failed") if node.client.lists_pending else UNKNOWN)
        else:
            payment.record(LateOutcome("settled", entry.fee_msat) if entry.status == "settled" else UNKNOWN)


async def _answers(node: RunningNode) -> bool:
    try:
        await _sent(node)
    except CallFailed:
        return False
    return True


async def _sent(node: RunningNode) -> list[SentPayment]:
    assert node.client is not None, "the file's check lets only such nodes pay"
    try:
        return await node.client.sent()
    except CallFailed as error:
        raise CallFailed(f"{node.name}: its payments cannot be listed: {printable(str(error))}") from error


async def connect(scenario: Scenario, seed: int, recorder: MetricsRecorder, say: Say) -> RunningNodesStage:
    """No payment is made before every node has answered, and all are on one test network. Raises Refused."""
    specs, clients = scenario.topology.nodes, dict[str, RunningNodeClient]()
    try:
        for name, spec in specs.items():
            if is_driven(spec):
                clients[name] = _client(name, spec)
        answers = await all_of(*(_info(name, specs[name], client) for name, client in clients.items()))
        infos = dict(zip(clients, answers, strict=True))
        driven = _driven_names(specs, infos)
        _check_together(scenario, infos, driven)
        others = await _others({name: specs[name].id for name in specs if name not in driven}, clients)
    except BaseException:
        await asyncio.gather(*(client.close() for client in clients.values()))
        raise
    own = {name: RunningNode(name, infos[name].node_id, client) for name, client in clients.items()}
    nodes = {name: own[driven[name]] if name in driven else RunningNode(name, others[name]) for name in specs}
    stage = RunningNodesStage(scenario, seed, recorder, nodes)
    stage.versions = {name: printable(info.version) for name, info in infos.items()}
    for name, info in infos.items():
        say("info", f"{name}: {stage.versions[name]} on {info.network}, {info.node_id[:16]}")
    return stage


def _client(name: str, spec: NodeSpec) -> RunningNodeClient:
    try:
        return CLIENTS[spec.implementation](spec)
    except Refused as error:
        raise Refused(f"topology.nodes.{name}.{error}") from error


async def _info(name: str, spec: NodeSpec, client: RunningNodeClient) -> RunningNodeInfo:
    where = f"topology.nodes.{name}"
    try:
        info = await client.info()
    except (CallFailed, KeyError, TypeError) as error:  # the last two: another program's JSON
        what = "does not answer" if isinstance(error, CallUnanswered) else "refuses"
        why = f"{shown(spec.address)} {what}: {printable(str(error)):.300}"
        raise Refused(f"{where}: {why}; {REMEDIES[spec.implementation]}") from error
    if info.network not in TEST_NETWORKS:
        network = "mainnet" if info.network in ("mainnet", "bitcoin") else quoted(info.network)
        raise Refused(f"{where}: is on {network}, and a run spends its funds; use {', '.join(TEST_NETWORKS)}")
    if not NODE_ID.fullmatch(info.node_id) or spec.id.lower() not in ("", info.node_id):
        raise Refused(
            f"{where}.id: the node at {shown(spec.address)} is {quoted(info.node_id)}; correct id or address"
        )
    return info


def _driven_names(specs: Mapping[str, NodeSpec], infos: Mapping[str, RunningNodeInfo]) -> dict[str, str]:
    """Map each name of a node with an API to the entry that has the API: another entry's `id` may name it too."""
    found = {name: name for name in infos}
    for name in specs.keys() - infos.keys():
        label = specs[name].id
        same = [each for each, info in infos.items() if label.lower() == info.node_id or label == info.alias]
        found |= {name: same[0]} if len(same) == 1 else {}
    return found


def _check_together(
    scenario: Scenario, infos: Mapping[str, RunningNodeInfo], driven: Mapping[str, str]
) -> None:
    for number, workload in enumerate(scenario.workloads):
        assert isinstance(workload, wl.Payments | wl.Script), "the file's check lets no other through"
        for name in (each for each in workload.payers if each not in driven):
            label = quoted(scenario.topology.nodes[name].id)
            raise Refused(
                f"workloads[{number}].payers: {label} is none of the nodes with an address, so it can only be paid"
            )
    if len({info.network.replace("testnet3", "testnet") for info in infos.values()}) > 1:
        networks = ", ".join(f"{name} on {info.network}" for name, info in infos.items())
        raise Refused(f"topology.nodes: are on different networks ({networks}); use nodes of one network")
    first: dict[str, str] = {}
    for name, info in infos.items():
        if first.setdefault(info.node_id, name) != name:
            raise Refused(f"topology.nodes.{name}: is the same node as {first[info.node_id]}; leave one out")
    keysends = (each for each in scenario.workloads if isinstance(each, wl.Payments) and each.keysend)
    for name in (driven[name] for each in keysends for name in each.payees if name in driven):
        if not infos[name].accepts_keysend:
            setting = KEYSEND_SETTINGS[scenario.topology.nodes[name].implementation]
            raise Refused(
                f"topology.nodes.{name}: does not accept keysend; start it with {setting}, or set keysend: 0"
            )


async def _others(named: Mapping[str, str], clients: Mapping[str, RunningNodeClient]) -> dict[str, str]:
    """The public keys of the nodes that can only be paid, from their `id`s. An alias is looked up in the first node's graph."""
    found = {name: text.lower() for name, text in named.items() if NODE_ID.fullmatch(text)}
    if found.keys() == named.keys():
        return found
    asked, client = next(iter(clients.items()))
    try:
        aliases = await client.aliases()
    except CallFailed as error:
        raise Refused(f"topology.nodes.{asked}: its graph cannot be read: {printable(str(error))}") from error
    for name in named.keys() - found.keys():
        matches = [node_id for node_id, alias in aliases.items() if alias == named[name]]
        if len(matches) != 1:
            why = f"{len(matches)} nodes in the graph of {asked} have the alias {quoted(named[name])}"
            raise Refused(f"topology.nodes.{name}.id: {why}; write the node's public key")
        found[name] = matches[0]
    return found
