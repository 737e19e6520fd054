"""Runs a scenario in the chosen mode: real processes, a deterministic simulation or external nodes."""

import asyncio
import datetime as dt
from pathlib import Path

from msgspec import Struct

from lnsim.commands.run.show import ProgressDisplay
from lnsim.metrics.recorder import MetricsRecorder, OnSample
from lnsim.peers.worker.fleet import WorkerHost
from lnsim.report.live import LiveMetrics
from lnsim.report.result import RUNNING_NODES, RunResult
from lnsim.run.payment_log import PaymentLog
from lnsim.run.runner import STOPPED, RunInvocation, ScenarioRun
from lnsim.run.timing import ScenarioClock
from lnsim.scenario.model import OURS, GraphSpec, Scenario
from lnsim.scenario.stage import Stage
from lnsim.stages.target.target import ChainEndpoint, TargetNode, check
from node.errors import Refused
from node.runtime.extras import pip_install

LOOPBACK = "127.0.0.1"


class RunModeOptions(Struct, frozen=True, kw_only=True):
    """The options that select a run's mode. Without any, it is a cluster on this machine."""

    world: bool = False
    target: TargetNode | None = None
    chain: ChainEndpoint | None = None
    ray: str = ""  # address of a Ray cluster that the peers live on
    listen: str = ""  # an address of this machine that those peers reach
    web: bool = False  # the node's page is served meanwhile
    live: LiveMetrics | None = None

    @staticmethod
    def of(
        world: bool,
        target: str,
        chain: str,
        chain_cookie: Path | None,
        *,
        ray: str = "",
        listen: str = "",
        web: bool = False,
        live: LiveMetrics | None = None,
    ) -> "RunModeOptions":
        """Raises Refused for invalid or conflicting options."""
        if world and ray:
            raise Refused("--world: runs in one process; leave --ray out")
        if listen and (world or target):
            raise Refused("--listen: applies only to a cluster that lnsim starts as real processes")
        if web and (world or target):
            raise Refused("--web: applies only to a cluster that lnsim starts as real processes")
        if world and target:
            raise Refused("--world: simulates its own node; leave --target out")
        if (chain or chain_cookie) and not target:
            raise Refused("--chain: needs --target; otherwise lnsim starts its own chain")
        if chain_cookie and not chain:
            raise Refused("--chain-cookie: needs --chain http://HOST:PORT")
        return RunModeOptions(
            world=world,
            target=TargetNode.parse(target) if target else None,
            chain=ChainEndpoint.parse(chain, chain_cookie) if chain else None,
            ray=ray,
            listen=listen,
            web=web,
            live=live,
        )

    @property
    def mode(self) -> str:
        return "target" if self.target else "world" if self.world else "cluster"

    def mode_of(self, scenario: Scenario) -> str:
        """Raises Refused for options that do not go with running nodes."""
        if not scenario.topology.nodes:
            return self.mode
        for option in ("world", "target", "ray", "listen", "web"):
            if getattr(self, option):
                raise Refused(
                    f"--{option}: {scenario.name} drives nodes that are already running; leave it out"
                )
        return RUNNING_NODES


def execute(
    scenario: Scenario,
    seed: int,
    where: RunModeOptions,
    command: str,
    show: ProgressDisplay,
    payment_log: PaymentLog | None = None,
    on_sample: OnSample | None = None,
) -> RunResult:
    """One run in this process, with its children where it has any. Raises Refused for what can't be run there."""
    started = dt.datetime.now(dt.UTC).isoformat(timespec="seconds")
    origin = RunInvocation(where.mode_of(scenario), command, started, payment_log, where.live, on_sample)
    if where.target is not None:
        check(scenario, has_chain=where.chain is not None)
    elif where.mode not in scenario.modes:
        raise Refused(f"{scenario.name}: makes sense in {' and '.join(scenario.modes)} mode only (modes)")
    elif where.ray and scenario.topology.cluster.tor is not None:
        raise Refused("--ray: the private Tor network of topology.cluster.tor is on this machine's loopback")
    elif where.ray and any(spec.implementation != OURS for spec in scenario.topology.peers.values()):
        raise Refused("--ray: nodes of other implementations are on this machine's loopback")
    elif where.ray and scenario.topology.chain.bitcoind:
        raise Refused("--ray: a real bitcoind is on this machine's loopback")
    if scenario.topology.graph is not None:
        _check_graph(scenario.topology.graph, seed)
    if where.world:
        from lnsim.commands.world_run import run_world  # noqa: PLC0415 - each mode imports what it needs

        return run_world(scenario, seed, origin, show, may_be_stopped=True)
    return asyncio.run(_in_processes(scenario, seed, where, origin, show))


def _check_graph(graph: GraphSpec, seed: int) -> None:
    """Before any node starts, where it would look like that node's crash. Raises Refused."""
    from lnsim.scenario.background_graph import shape_of  # noqa: PLC0415 - numpy only where there is a graph

    try:
        shape_of(graph, seed)
    except Refused as error:
        raise Refused(f"topology.graph: {error}") from error


async def _in_processes(
    scenario: Scenario, seed: int, where: RunModeOptions, origin: RunInvocation, show: ProgressDisplay
) -> RunResult:
    clock = ScenarioClock()
    recorder = MetricsRecorder(clock.now_s)
    stage: Stage
    kind = ScenarioRun
    if scenario.topology.nodes:
        from lnsim.stages.target.nodes import RunningNodesRun, connect  # noqa: PLC0415 - each mode imports what it needs

        stage, kind = await connect(scenario, seed, recorder, show.say), RunningNodesRun
    elif where.target is not None:
        from lnsim.stages.target.stage import prepare_target  # noqa: PLC0415 - each mode imports what it needs

        stage = await prepare_target(
            scenario, seed, recorder, show.say, where.target, where.chain, _host(where, show)
        )
    else:
        from lnsim.stages.cluster.stage import ClusterStage  # noqa: PLC0415 - each mode imports what it needs

        host, listen = _host(where, show), where.listen or LOOPBACK
        stage = ClusterStage(scenario, seed, recorder, show.say, host, listen, web=where.web)
    run = kind(stage, clock, origin, show.say)
    showing = asyncio.create_task(show.run(run))
    try:
        return await run.run()
    except asyncio.CancelledError:  # Ctrl-C: stop everything, and report what was measured
        return run.aborted_result(STOPPED)
    finally:
        showing.cancel()
        await asyncio.gather(showing, return_exceptions=True)


def _host(where: RunModeOptions, show: ProgressDisplay) -> WorkerHost | None:
    """The Ray host of the peers, or None for local processes. Raises Refused."""
    if not where.ray:
        return None
    try:
        from lnsim.peers.worker.ray_host import RayHost  # noqa: PLC0415 - an extra of its own
    except ModuleNotFoundError as error:
        if error.name != "ray":
            raise
        raise Refused(f"--ray: ray is missing; install the extra: {pip_install('ray')}") from error
    return RayHost(where.ray, show.say)
