"""Finds, starts and funds a run's nodes of other implementations, and presents them as groups of peers."""

from collections.abc import Callable, Mapping, Sequence
from urllib.parse import urlsplit

from lnsim.chain.chain_control import Call, ChainControl
from lnsim.chain.model import in_coins
from lnsim.peers.foreign.bitcoind import cli_for
from lnsim.peers.foreign.core_lightning import CoreLightningDriver
from lnsim.peers.foreign.driver import BitcoindAccess, NodeDriver, require
from lnsim.peers.foreign.eclair import EclairDriver
from lnsim.peers.foreign.electrum import ElectrumDriver
from lnsim.peers.foreign.ldk import LdkDriver
from lnsim.peers.foreign.lnd import Lnd
from lnsim.peers.foreign.node import ExternalNodeAdapter
from lnsim.peers.gauges import MeasuredProcess
from lnsim.peers.hub import NodeUnderTest
from lnsim.process.process import ChildProcess, ExternalProgram
from lnsim.process.waiting import all_of, wait_until
from lnsim.scenario.model import OURS, Topology
from lnsim.scenario.network import killable_peers, node_names, wallets
from lnsim.scenario.stage import PeerGroup
from node.errors import Refused

KINDS: Mapping[str, type[NodeDriver]] = {
    "lnd": Lnd,
    "cln": CoreLightningDriver,
    "eclair": EclairDriver,
    "ldk": LdkDriver,
    "electrum": ElectrumDriver,
}
COINS_TIMEOUT_S = 120.0  # until a node has seen what it was given
POLL_S = 0.2


class ExternalWalletsChainControl(ChainControl):
    """The chain control of a run in which some nodes have their own on-chain wallets."""

    def __init__(self, call: Call, drivers: Mapping[str, NodeDriver]) -> None:
        super().__init__(call)
        self._drivers = drivers

    async def wallet_msat(self, wallet: str) -> int:
        driver = self._drivers.get(wallet)
        return await super().wallet_msat(wallet) if driver is None else 1_000 * await driver.wallet_sat()


class ExternalNodes:
    """`start` it beside the node under test, and `leave` it once its processes are stopped."""

    def __init__(self, topology: Topology) -> None:
        """Raises Refused with the remedy where a program is missing."""
        foreign = {name: spec for name, spec in topology.peers.items() if spec.implementation != OURS}
        self._paths = {
            name: _require(KINDS[spec.implementation], f"topology.peers.{name}.implementation")
            for name, spec in foreign.items()
        }
        self._specs = foreign
        self._wallets = wallets(topology)
        self._mortals = killable_peers(topology)
        self._drivers: dict[str, NodeDriver] = {}
        self._started: Mapping[str, ChildProcess] = {}  # all processes of the run
        own = {
            group: tuple(map(ExternalNodeAdapter, node_names(group, spec))) for group, spec in foreign.items()
        }
        self.nodes = [node for nodes in own.values() for node in nodes]
        self.groups = {group: PeerGroup(group, foreign[group], nodes) for group, nodes in own.items()}
        self.versions: dict[str, str] = {}  # by name of the group

    @property
    def names(self) -> Sequence[str]:
        """The names of the processes that were started."""
        return [name for name in self._drivers if name in self._started]

    @property
    def total_sat(self) -> int:
        """The total that their wallets will be funded with."""
        return sum(count * sat for count, sat in (self._wallets[node.name] for node in self.nodes))

    def chain(self, call: Call) -> ExternalWalletsChainControl:
        """The run's chain control, which asks these nodes themselves for their wallet balances."""
        return ExternalWalletsChainControl(call, self._drivers)

    def rows(self) -> dict[str, Sequence[MeasuredProcess]]:
        """The processes to measure."""
        return {name: [self._started[name]] for name in self.names}

    async def start(self, hub: NodeUnderTest, say: Callable[[str, str], None]) -> None:
        """Start and fund all nodes. The chain must be up. Raises ProcessFailed, CallFailed."""
        if not self._specs:
            return
        bitcoind = bitcoind_of(hub)
        for group, spec in self._specs.items():
            for name in node_names(group, spec):
                (directory := hub.directory / name).mkdir()
                driver = KINDS[spec.implementation](self._paths[group], name, directory, bitcoind)
                driver.route_s = 0.0  # a run waits until everybody knows all channels: no route is an answer
                self._drivers[name] = driver
        self._started = hub.supervisor.children
        drivers = self._drivers.values()
        await all_of(*(start_node(each, hub, restart=each.name in self._mortals) for each in drivers))
        await fund_wallets(hub, {driver: self._wallets[driver.name] for driver in drivers})
        for node in self.nodes:
            node.begin(self._drivers[node.name])
        for group, spec in self._specs.items():
            version = self.versions[group] = await self._drivers[node_names(group, spec)[0]].version()
            say("info", f"{spec.count} x {version} up")

    async def leave(self) -> None:
        """Close our clients of these nodes."""
        for driver in self._drivers.values():
            await driver.leave()


async def start_node(driver: NodeDriver, hub: NodeUnderTest, *, restart: bool = False) -> ExternalProgram:
    """Start a node under the hub's supervisor, and wait until it is ready. Raises ProcessFailed."""
    child = ExternalProgram(
        driver.name, await driver.command(), hub.directory, driver.is_ready, driver.start_s
    )
    driver.adapt(child)
    await hub.supervisor.supervise(child, restart=restart)
    return child


async def fund_wallets(hub: NodeUnderTest, utxos_by_node: Mapping[NodeDriver, tuple[int, int]]) -> None:
    """Give each node this many UTXOs of this size, and wait until it sees them. Raises CallFailed."""
    outputs = []
    for driver, (count, sat) in utxos_by_node.items():
        outputs += [(await driver.new_address(), in_coins(sat)) for _ in range(count)]
    await hub.give(outputs)
    height = await hub.chain.call("getblockcount")
    await all_of(*(_has_coins(driver, height, count * sat) for driver, (count, sat) in utxos_by_node.items()))


async def _has_coins(driver: NodeDriver, height: int, sat: int) -> None:
    async def has_them() -> bool:
        return await driver.height() >= height and await driver.wallet_sat() >= sat

    await wait_until(has_them, COINS_TIMEOUT_S, f"{driver.name} has its coins", POLL_S)


def _require(kind: type[NodeDriver], asked_by: str) -> str:
    """The path of its program. Raises Refused."""
    path = require(kind.program, asked_by)
    if lacks := kind.lacks():
        raise Refused(f"{asked_by}: {lacks}")
    return path


def bitcoind_of(hub: NodeUnderTest) -> BitcoindAccess:
    chain = hub.endpoint
    return BitcoindAccess(
        host=str(urlsplit(chain["rpc_url"]).hostname),
        port=chain["rpc_port"],
        user=chain["user"],
        password=chain["password"],
        zmq_blocks=chain["zmq"],
        zmq_transactions=chain["zmq_tx"],
        cli=chain.get("cli") or cli_for(None),
    )
