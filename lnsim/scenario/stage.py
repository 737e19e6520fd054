"""`Stage`: the interface through which workloads act on a run's nodes, processes and chain, in any mode.

A workload sleeps with asyncio, reads the time from the running loop, draws from `random(name)`, and touches nothing
but its stage. The same workload code runs in both modes.
"""

import random
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import AbstractContextManager
from enum import Enum
from typing import Any, Protocol

from msgspec import Struct

from lnsim.chain.close_outputs import ForceCloseOutputs
from lnsim.chain.fee_market import MarketFeerates
from lnsim.metrics.recorder import MetricsRecorder
from lnsim.process.api_client import CallableNode, CallFailed
from lnsim.scenario.model import HostsSpec, PeersSpec, Scenario
from node.schema.status import AlarmInfo

MAX_VIOLATIONS = 100


class PeerNode(CallableNode, Protocol):
    """A simulated peer that is a whole node. `call` takes the names of the node's API (`node.schema`)."""

    name: str
    node_id: str
    address: str  # where it listens


class Swarm(Protocol):
    """The light peers of a group, spread over workers. `call` takes the names of `lnsim.peers.swarm.swarm.LocalSwarm`."""

    async def call(self, name: str, **arguments: Any) -> Any: ...


class PeerGroup(Struct, frozen=True):
    """Peers of one entry of `topology.peers`: `nodes` where they have channels, `swarm` where they are light."""

    name: str
    spec: PeersSpec
    nodes: Sequence[PeerNode] = ()
    swarm: Swarm | None = None


class LinkState(Enum):
    OPEN = "open"
    CUT = "cut"
    CLOGGED = "clog"
    DELAYED = "delay"


class StageChain(Protocol):
    """Mines, reorgs and sets feerates on the run's chain."""

    async def height(self) -> int: ...
    async def mine(self, blocks: int) -> int:
        """Returns the new height."""
        ...

    async def reorg(self, depth: int, *, empty: bool = False) -> int:
        """Take `depth` blocks back and mine one more than that, `empty` or not; returns the new height."""
        ...

    async def mine_only(self, transactions: Sequence[str]) -> None:
        """Mine a block with just these transactions, in hex, whatever the mempool has."""
        ...

    async def transaction(self, txid: str) -> str:
        """A transaction of the mempool, in hex."""
        ...

    async def set_feerate(self, feerate_per_kw: int | None) -> None:
        """Set the chain's fee estimates. None restores the initial ones."""
        ...

    async def fill_blocks(self, feerate_per_kw: int) -> None:
        """From now on, blocks take nothing below this feerate, and estimates are twice that."""
        ...

    async def follow_fees(self, schedule: Sequence[MarketFeerates]) -> None:
        """A fee market with one entry for each block from the next on. An empty one ends it."""
        ...

    async def wallet_msat(self, wallet: str) -> int:
        """All that the wallet has, confirmed or not."""
        ...

    async def fees_sat(self, from_height: int, to_height: int) -> int:
        """Fees of all transactions in these blocks (both included)."""
        ...

    async def force_close_outputs(self, from_height: int, to_height: int) -> ForceCloseOutputs:
        """For the commitments in these blocks: how each HTLC was spent, and what is unswept."""
        ...


class OnionServiceControl(Protocol):
    """Injects faults into the onion service in front of the frontends."""

    address: str  # ADDRESS.onion:PORT

    async def restart(self) -> None:
        """Restart tor gracefully, and wait until its descriptor is published again."""
        ...

    async def kill(self, for_s: float) -> None:
        """Kill tor and start it again after `for_s`. Returns as `restart` does."""
        ...

    async def cut_control(self, for_s: float) -> None:
        """Close lntor's control connection to tor, and refuse a new one for `for_s`."""
        ...

    async def close_circuits(self) -> int:
        """Close all circuits of the service's clients, and return their number."""
        ...


class HostFaultControl(Protocol):
    """Breaks the disk, the clock and the bitcoind of the hub's host, each for as long as its block."""

    def rpc_errors(self, share: float, methods: Collection[str]) -> AbstractContextManager[None]: ...

    def bitcoind_down(self, *, freezes: bool = False) -> AbstractContextManager[None]:
        """Stop or freeze the bitcoind that the hub uses now."""
        ...

    def database_frozen(self) -> AbstractContextManager[None]: ...

    def disk_fault(self, how: str) -> AbstractContextManager[None]: ...

    def clock_wrong(self, by_s: float) -> AbstractContextManager[None]: ...

    @property
    def has_seen_jump(self) -> bool:
        """Whether the leader was started while the clock was right."""
        ...

    def alarms_without_backend(self) -> list[AlarmInfo]:
        """What `lnnode alarms` finds on the host by itself."""
        ...


class Stage(ABC):
    """The nodes, processes and chain of one run. Processes are named backend, f1, f2 and so on."""

    hub: CallableNode | None = None  # None: a node that was not started here, whose API nobody can ask
    chain: StageChain | None = None  # None: there is none to be had, and nothing of the scenario needs one
    onion: OnionServiceControl | None = None  # None where topology.cluster.tor is not set
    host_faults: HostFaultControl  # of a stage with that capability

    def __init__(self, scenario: Scenario, seed: int, recorder: MetricsRecorder) -> None:
        self.scenario = scenario
        self.seed = seed
        self.recorder = recorder
        self.hub_id = ""
        self.hub_address = ""
        self.frontend_addresses: Mapping[str, str] = {}  # of those that can be dialled singly
        self.frontends: Sequence[str] = ()
        self.groups: Mapping[str, PeerGroup] = {}
        self.versions: Mapping[str, str] = {}  # of nodes that are not ours, by group
        # what must not happen in any run: a failed task, or a process that exited by itself
        self.complaints: list[str] = []
        self.warnings: list[str] = []  # caveats about the figures

    @abstractmethod
    async def start(self) -> None:
        """All processes up; nothing connected yet. Raises ProcessFailed, CallFailed."""

    @abstractmethod
    async def stop(self) -> None: ...

    @abstractmethod
    def left_over(self) -> int:
        """Processes that are still there after `stop`."""

    @abstractmethod
    async def sample(self) -> None:
        """Read all gauges into the recorder's series; asked for once a second."""

    def limit_cpu(self, *, is_limited: bool) -> None:
        """Apply or lift the CPU limits of `topology.cluster.hosts`. Raises CallFailed."""
        assert self.scenario.topology.cluster.hosts == HostsSpec(), (
            "refused for a stage without such processes"
        )

    async def inspect(self) -> Sequence[str]:
        """The inconsistencies inside idle processes; nothing if this stage cannot look into them."""
        return ()

    async def sizes(self) -> Counter[str]:
        """The sizes of the idle hub's containers, by name; nothing if this stage cannot look into it."""
        return Counter()

    async def footprint(self) -> dict[str, float]:
        """The node's resource use, by the names of `lnsim.scenario.metrics.HELD`. Raises CallFailed."""
        raise _not_ours("the target's memory")

    async def cost_of(self, call: Callable[[], Awaitable[object]]) -> float:
        """The backend's CPU cost of the call, in a unit that depends on the stage. Raises CallFailed."""
        raise _not_ours("the target's CPU time")

    def random(self, name: str) -> random.Random:
        """A generator of its own for each name, from the run's seed."""
        return random.Random(f"{self.seed}/{name}")

    # Faults. Only a stage that started the node under test can disturb it.

    async def kill(self, what: str) -> None:
        """Kill a process, as SIGKILL does. It is restarted after a pause."""
        raise _not_ours(what)

    async def restart(self, what: str) -> None:
        """Stop a process gracefully, start it again, and wait until it is back."""
        raise _not_ours(what)

    async def pause(self, what: str, for_s: float) -> None:
        """Suspend a process for a while, as SIGSTOP does."""
        raise _not_ours(what)

    def is_up(self, what: str) -> bool:
        return True

    async def set_link(self, frontend: str, state: LinkState, delay_s: float = 0.0) -> None:
        raise _not_ours(frontend)

    async def set_disk_delay(self, delay_s: float) -> None:
        """Add this delay to each of the backend's commits; 0 for none."""
        raise _not_ours("the target's disk")

    async def set_database_unreachable(self, *, is_unreachable: bool, leader_alone: bool = False) -> None:
        """Make the backend's database unreachable, or not. `leader_alone`: the standby still reaches it."""
        raise _not_ours("the target's database")


def _not_ours(what: str) -> CallFailed:
    return CallFailed(f"{what}: is not of this run")


def chain_of(stage: Stage) -> StageChain:
    """The stage's chain. A scenario that needs one does not start without it."""
    chain = stage.chain
    assert chain is not None, "a scenario that needs a chain was let through without"
    return chain


async def fill_blocks(chain: StageChain, scenario: Scenario) -> None:
    """Apply the scenario's minimum block feerate, before any node reads fees. Raises CallFailed."""
    if (feerate_per_kw := scenario.topology.chain.min_feerate_per_kw) is not None:
        await chain.fill_blocks(feerate_per_kw)


def onion_of(stage: Stage) -> OnionServiceControl:
    """The stage's onion service. Validation allows tor faults only in scenarios that have one."""
    onion = stage.onion
    assert onion is not None, "a fault of tor was let through without a tor"
    return onion


RUDE = "rude"  # the group of misbehaving connections, if the topology has none
