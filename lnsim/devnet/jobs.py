"""Runs a scenario's faults and workloads in a kept network. It checks no invariants: the user acts meanwhile."""

import asyncio
import secrets
import shlex
from collections.abc import Iterator, Sequence
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from lnsim.devnet.commands import Run
from lnsim.devnet.network import ANSWER_S, KeptNetwork
from lnsim.devnet.nodes import NetworkNode
from lnsim.devnet.stage import NetworkStage, NetworkStageWithHost, ProcessHost
from lnsim.metrics.recorder import MarkKind, MetricsRecorder
from lnsim.process.api_client import CallFailed
from lnsim.process.process import ProcessFailed
from lnsim.run.checks.ledger import ExpectedBalances
from lnsim.run.context import RunContext, WorkloadTasks
from lnsim.run.derived_metrics import PaymentRateSampler
from lnsim.run.runner import run_workload
from lnsim.run.timing import ScenarioClock
from lnsim.scenario import workloads as wl
from lnsim.scenario.check import check_workloads
from lnsim.scenario.load import load, parse_workloads
from lnsim.scenario.model import MAX_DURATION_S, OURS, ChannelsSpec, PeersSpec, Scenario
from lnsim.scenario.network import SinglePeerSpec, feature_settings, node_names
from lnsim.scenario.rules import CAPABILITIES, KEPT, Capability, unmet
from lnsim.scenario.stage import RUDE, PeerGroup
from node.errors import Invalid, Refused
from node.inputs.durations import seconds
from node.inputs.text import quoted
from node.inputs.yaml_files import parse_yaml

DEFAULT_DURATION_S = 30.0
CROWD = 50  # light peers, for a workload whose group the network lacks
STOLEN_MSAT = 10_000_000
POLL_S = 0.5
MAX_FIGURES = 40
NEEDS_LIGHT_PEERS = wl.ConnectionChurn | wl.SyncStorm | wl.GossipStorm | wl.OnionFlood
NEEDS_HOST = wl.SkipTime | wl.Deposit | wl.Open
ON_A_PROCESS = wl.Kill | wl.Restart | wl.Pause
SILENCING = wl.PeerOffline | wl.Wallets | wl.Withhold | wl.StuckHtlcs | wl.Negotiated


def parse_duration(text: str, field: str, least_s: float) -> float:
    """Raises Invalid."""
    return seconds(text, field, least_s, MAX_DURATION_S)


def plan_job(network: KeptNetwork, command: Run) -> Scenario:
    """The workloads, on a topology in which each node is also a group. Raises Refused."""
    light: dict[str, PeersSpec] = {}
    if command.file:
        source = load(Path(command.file), is_checked=False)  # against this network, below
        workloads, duration_s = source.workloads, source.duration_s
        light = {group: spec for group, spec in source.topology.peers.items() if spec.channels is None}
    else:
        workloads = parse_workloads([_fields(command.line)], Path(command.directory))
        if isinstance(workloads[0], wl.Script) and not command.directory:  # the web page may give none
            raise Refused("python: files are run by `lnsim net run`")
        duration_s = workloads[0].start_s + (getattr(workloads[0], "duration_s", None) or DEFAULT_DURATION_S)
        workloads += tuple(_worth_stealing(cheat) for cheat in workloads if isinstance(cheat, wl.Cheat))
    if not workloads:
        raise Refused(f"{command.file}: has no workloads; add some")
    topology = network.scenario.topology
    peers = light | topology.peers
    for group, spec in topology.peers.items():
        for name in node_names(group, spec) if spec.channels is not None else ():
            own = {"implementation": spec.implementation, "frontends": spec.frontends}
            peers.setdefault(name, SinglePeerSpec(channels=spec.channels or ChannelsSpec(), **own))  # type: ignore[arg-type]  # by name
    for workload in workloads:
        _refuse_impossible(network, workload)
        if isinstance(workload, NEEDS_LIGHT_PEERS):
            peers.setdefault(workload.group, PeersSpec(count=CROWD))
        elif isinstance(workload, wl.Rude):
            peers.setdefault(RUDE, PeersSpec(count=1))
    for group in peers.keys() - topology.peers.keys() - network.nodes.keys():
        if not (group.isidentifier() and group.isascii()) or group in network.factories:
            raise Refused(f"group: {quoted(group)} is in use or no name; use other letters, digits and _")
    scenario = Scenario(
        duration_s=parse_duration(command.duration, "--for", 0.1) if command.duration else duration_s,
        topology=replace(topology, peers=peers, channels=(), fees=()),
        workloads=tuple(_timed(workload) for workload in workloads),
        modes=("world",),
    )
    check_workloads(replace(scenario, workloads=tuple(_checked(network, w) for w in scenario.workloads)))
    return scenario


def _fields(line: str) -> dict[str, Any]:
    try:
        kind, *pairs = shlex.split(line)
    except ValueError as error:
        raise Invalid(f"{quoted(line)}: name a workload and its fields, such as: reorg depth=3") from error
    fields: dict[str, Any] = {"run": kind}
    for pair in pairs:
        name, equals, value = pair.partition("=")
        if not equals:
            raise Invalid(f"{quoted(pair)}: write FIELD=VALUE, such as for_s=30s")
        is_list = "," in value and name in ("payers", "payees", "ways") and not value.startswith("[")
        fields[name] = parse_yaml(f"[{value}]" if is_list else value, name)
    return fields


def _worth_stealing(cheat: wl.Cheat) -> wl.Payments:
    """A peer cheats only once a revoked commitment gives it more than its latest."""
    return wl.Payments(
        start_s=cheat.start_s + 1,  # once it has noted its commitment
        payers=(cheat.group,),
        payees=(wl.HUB,),
        rate_per_s=1,
        arrivals="interval",
        count=1,
        amount_msat=(STOLEN_MSAT, STOLEN_MSAT),
    )


def _timed(workload: wl.Workload) -> wl.Workload:
    """A backup has to age before it is restored."""
    if isinstance(workload, wl.DataLoss) and workload.restore != "static_backup":
        return replace(workload, start_s=max(workload.start_s, workload.age_s))
    return workload


def _checked(network: KeptNetwork, workload: wl.Workload) -> wl.Workload:
    """Here a fault can hit any process, which a scenario's check does not know."""
    if isinstance(workload, ON_A_PROCESS) and workload.what in network.factories:
        return replace(workload, what=wl.BACKEND)
    return workload


def _refuse_impossible(network: KeptNetwork, workload: wl.Workload) -> None:
    tag = wl.tag_of(workload)
    for need in unmet(workload, CAPABILITIES[KEPT]):
        if need.capability is Capability.REPORT:
            raise Refused(f"{tag}: measures a whole run for its report; use `lnsim run`")
        raise Refused(f"{tag}: needs a simulation in this form; use `lnsim run --world`")
    if isinstance(workload, wl.SkipTime) and any(node.driver for node in network.nodes.values()):
        raise Refused(f"{tag}: the clock of another implementation cannot be moved; use `lnsim net mine`")
    if isinstance(workload, wl.FeeSpike | wl.FeeMarket) and network.plan.topology.chain.bitcoind:
        raise Refused(f"{tag}: a real bitcoind estimates fees by itself; use the embedded chain")
    is_for_frontend = isinstance(workload, ON_A_PROCESS | wl.LinkFault) and workload.what == wl.ANY_FRONTEND
    if is_for_frontend and not network.frontends:
        raise Refused(f"{tag}: the hub has no frontends; name another process in `what`")


class _TellingRecorder(MetricsRecorder):
    def __init__(self, clock: ScenarioClock, network: KeptNetwork) -> None:
        super().__init__(clock.now_s)
        self._network = network

    def mark(self, kind: MarkKind, text: str, until_s: float | None = None) -> None:
        self._network.say("fault" if kind == "bad" else kind, text)


class _HubChannelsOnly:
    """A peer as a workload with `group` expects it: all its channels are with the hub."""

    def __init__(self, node: NetworkNode, hub_id: str) -> None:
        self.name, self.node_id, self.address = node.name, node.node_id, node.address
        self._node, self._hub_id = node, hub_id

    async def call(self, name: str, **arguments: Any) -> Any:
        answer = await self._node.call(name, **arguments)
        return [end for end in answer if end["node_id"] == self._hub_id] if name == "channels" else answer


class Job:
    """`state` is running, done, cancelled or failed."""

    def __init__(self, network: KeptNetwork, number: int, text: str, scenario: Scenario) -> None:
        self.number, self.text, self.state, self.error = number, text, "running", ""
        self._network, self._scenario, self._clock = network, scenario, ScenarioClock()
        self._recorder = _TellingRecorder(self._clock, network)
        self._background = WorkloadTasks()
        self._contexts: list[RunContext] = []
        node_ids = {name: node.node_id for name, node in network.nodes.items()}
        self._ledger = ExpectedBalances(dict(network.nodes), node_ids, hub_alone=False)
        self.task = asyncio.create_task(self._run())

    @property
    def stalls_blocks(self) -> bool:
        return self.state == "running" and any(context.block_stalls for context in self._contexts)

    def summary(self) -> dict[str, Any]:
        counters = [(name, count) for name, count in self._recorder.snapshot().counters.items() if count]
        figures = {name: round(count, 2) for name, count in sorted(counters)[:MAX_FIGURES]}
        return {
            "job": self.number,
            "text": self.text,
            "state": self.state,
            "error": self.error,
            "counts": figures,
        }

    async def _run(self) -> None:
        network, peers = self._network, self._scenario.topology.peers
        temporary = [
            group for group, spec in peers.items() if spec.channels is None and group not in network.swarms
        ]
        state = "failed"
        try:
            await self._enable_features()
            for group in temporary:
                await network.add_swarm(group, peers[group])
            has_spike = any(isinstance(each, wl.FeeSpike) for each in self._scenario.workloads)
            async with network.spiking_fees() if has_spike else nullcontext():
                await self._play()
            state = "done"
        except* asyncio.CancelledError:
            state = "cancelled"
        except* Exception as errors:  # noqa: BLE001 - whatever a workload meets, the network goes on
            self.error = "; ".join(_texts(errors))
        self._background.abandon()
        self._ledger.give_up_unanswered()
        with suppress(CallFailed, ProcessFailed):
            await self._undo(is_cut_short=state != "done")
        for group in network.swarms.keys() & temporary:
            await network.remove_swarm(group, self._recorder)
        self.state = state
        network.say("info", f"job {self.number} {state}: {self.error or self.text}")

    async def _enable_features(self) -> None:
        """Splices and dual-funded opens are off by default, and a node reads that setting at its start."""
        network, topology = self._network, self._network.plan.topology
        needed = feature_settings(self._scenario)["features"]
        if needed == feature_settings(network.scenario)["features"]:
            return
        network.say("info", f"restarting our nodes with the features {', '.join(needed)}")
        cluster = replace(topology.cluster, backend=topology.cluster.backend | {"features": needed})
        network.plan.topology = replace(topology, cluster=cluster)
        network.save()
        ours = [node for node in network.running_nodes() if node.implementation == OURS]
        processes = {process: None for node in ours for process in node.processes}
        await network.stop_processes(processes)
        await asyncio.gather(*map(network.start_process, processes))
        await network.reconnect()

    async def _play(self) -> None:
        ledger, seed = self._ledger, secrets.randbits(32)
        self._clock.restart()
        rates, exclusive = PaymentRateSampler(self._recorder, self._clock), asyncio.Lock()
        async with asyncio.TaskGroup() as group:
            for number, workload in enumerate(self._scenario.workloads):
                stage = self._stage(workload, seed)
                context = RunContext(stage, ledger, self._clock, rates, self._background, exclusive=exclusive)
                self._contexts.append(context)
                is_loss = isinstance(workload, wl.DataLoss)
                group.create_task(
                    self._lose_data(workload) if is_loss else run_workload(context, workload, number)
                )
        while self._background:  # such as a stuck payment, until the user has mined enough
            await self._background.wait(POLL_S)
        await self._background.drain(0)
        await self._learn_outcomes()

    async def _learn_outcomes(self) -> None:
        """Of payments whose calls broke off. A node that has lost its data cannot tell."""
        if any(isinstance(workload, wl.DataLoss) for workload in self._scenario.workloads):
            return
        for payer in filter(self._ledger.has_unanswered, self._ledger.nodes):
            with suppress(CallFailed, TimeoutError):
                async with asyncio.timeout(ANSWER_S):
                    await self._ledger.learn_by_hash(payer)

    def _stage(self, workload: wl.Workload, seed: int) -> NetworkStage:
        network = self._network
        kind = NetworkStageWithHost if isinstance(workload, NEEDS_HOST) else NetworkStage
        stage = kind(network, self._scenario, self._recorder, seed)
        groups = {**stage.groups, **network.swarms}
        if (group := groups.get(getattr(workload, "group", ""))) is not None and group.nodes:
            views = [_HubChannelsOnly(network.nodes[node.name], stage.hub_id) for node in group.nodes]
            groups[group.name] = PeerGroup(group.name, group.spec, views)
        stage.groups = groups
        return stage

    async def _lose_data(self, loss: wl.Workload) -> None:
        assert isinstance(loss, wl.DataLoss)
        host = ProcessHost(self._network)
        if loss.restore != "static_backup":
            await self._clock.until(loss.start_s - loss.age_s)
            await host.copy_disk()
        await self._clock.until(loss.start_s)
        self._recorder.mark("fault", f"data loss, restored from {loss.restore}")
        await host.lose_disk(loss.restore, loss.for_s)

    async def _undo(self, *, is_cut_short: bool) -> None:
        """End the faults that a workload ends only after its sleep."""
        for workload, context in (
            zip(self._scenario.workloads, self._contexts, strict=False) if is_cut_short else ()
        ):
            stage = context.stage
            assert isinstance(stage, NetworkStage)
            match workload:
                case wl.LinkFault():
                    await stage.open_links()
                case wl.SlowDisk() | wl.DatabaseAway():
                    self._network.faults.change(commit_delay_s=0.0, is_database_away=False)
                case wl.Restart() | wl.RollingRestart():
                    for process in [getattr(workload, "what", wl.BACKEND), *stage.frontends]:
                        if process in self._network.factories:
                            self._network.restart_later(process)
                case _ if isinstance(workload, SILENCING):
                    for node in context.whole(workload.group):
                        await node.call("speak_again")


def _texts(error: BaseException) -> Iterator[str]:
    inner: Sequence[BaseException] = error.exceptions if isinstance(error, BaseExceptionGroup) else ()
    for member in inner:
        yield from _texts(member)
    if not inner:
        yield str(error) or type(error).__name__
