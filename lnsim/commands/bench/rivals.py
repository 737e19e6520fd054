"""Starts other implementations for `lnsim bench relay --against`, tuned to relay, each on a bitcoind."""

from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager

from msgspec import Struct

from lnsim.commands.run.show import QuietDisplay
from lnsim.peers.foreign.bitcoind import BitcoindProcess, version
from lnsim.peers.foreign.core_lightning import CoreLightningDriver
from lnsim.peers.foreign.driver import COINS, NodeDriver, require
from lnsim.peers.foreign.eclair import EclairDriver
from lnsim.peers.foreign.external_nodes import bitcoind_of, fund_wallets, start_node
from lnsim.peers.foreign.lnd import Lnd
from lnsim.peers.foreign.native_ldk import LdkNodeDriver
from lnsim.peers.hub import COIN_SAT, NodeUnderTest
from lnsim.process.api_client import CallFailed
from lnsim.process.process import ProcessFailed
from lnsim.process.run_directory import make_run_directory, remove_run_directory
from lnsim.stages.target.target import ChainEndpoint, TargetNode
from node.config.addresses import join_address
from node.errors import Refused

OPTION = "--against"


class RivalConfig(Struct, frozen=True):
    """Another implementation's settings.

    None may reduce durability. All nodes log only warnings, as ours does.
    """

    kind: type[NodeDriver]
    settings: tuple[str, ...]
    warm_up_s: float = 0.0  # where it needs longer than the others


RIVALS: Mapping[str, RivalConfig] = {
    # By default it signs after 50 ms or 10 updates, and each signature covers every HTLC anew.
    "lnd": RivalConfig(Lnd, ("channel-commit-interval=10ms", "channel-commit-batch-size=300")),
    # Every HTLC passes a hook of keysend, and every revocation one of chanbackup.
    "cln": RivalConfig(
        CoreLightningDriver,
        (
            "commit-time=10",
            "max-concurrent-htlcs=483",
            "disable-plugin=keysend",
            "disable-plugin=chanbackup",
            "disable-plugin=bookkeeper",
            "dev-bitcoind-poll=3",
        ),
    ),
    # It signs as soon as it may, and has no setting for that. The JIT compiler needs the warm-up.
    "eclair": RivalConfig(
        EclairDriver,
        (
            "channel.max-accepted-htlcs=483",
            "channel.min-depth-blocks=6",
            "relay.peer-reputation.enabled=false",
            "relay.reserved-for-accountable=0",
            "file-backup.enabled=false",
        ),
        warm_up_s=30.0,
    ),
    # Neither its batching delay (about 50 ms) nor its 50 HTLCs per channel can be set: only more channels help it.
    "ldk-node": RivalConfig(LdkNodeDriver, ("relay=true",)),
}


class RunningRival(Struct, frozen=True):
    target: TargetNode
    chain: ChainEndpoint
    pid: int
    version: str
    chain_version: str


def choose(
    names: Iterable[str], tunings: Iterable[str] = (), *, on_bitcoind: bool = True
) -> dict[str, RivalConfig]:
    """By name, each with the tunings NAME:SETTING=VALUE after its own settings. Raises Refused."""
    chosen = {}
    for name in names:
        if name not in RIVALS:
            raise Refused(f"{OPTION} {name}: there are {', '.join(RIVALS)}")
        chosen[name] = RIVALS[name]
    for tuning in tunings:
        name, _, setting = tuning.partition(":")
        if name not in chosen or "=" not in setting:
            raise Refused(f"--tune {tuning}: write NAME:SETTING=VALUE, with a NAME that {OPTION} has")
        rival = chosen[name]
        chosen[name] = RivalConfig(rival.kind, (*rival.settings, setting), rival.warm_up_s)
    for name, rival in chosen.items():  # now, and not after minutes of measuring
        require(rival.kind.program, f"{OPTION} {name}")
        if on_bitcoind:
            require("bitcoind", f"{OPTION} {name}")
    return chosen


@asynccontextmanager
async def running(name: str, rival: RivalConfig) -> AsyncIterator[RunningRival]:
    """Start and fund the node: some need UTXOs before they accept an anchor channel. Raises Refused."""
    hub = NodeUnderTest(make_run_directory("rival"), 0, QuietDisplay().say)
    hub.chain_program = BitcoindProcess(require("bitcoind", OPTION))
    driver = None
    try:
        await hub.start_chain({}, COINS * COIN_SAT)
        chain = bitcoind_of(hub)
        (directory := hub.directory / name).mkdir()
        driver = rival.kind(require(rival.kind.program, OPTION), name, directory, chain)
        driver.settings, driver.is_verbose = rival.settings, False
        child = await start_node(driver, hub)
        await fund_wallets(hub, {driver: (COINS, COIN_SAT)})
        assert child.pid is not None, "it has just answered"
        yield RunningRival(
            TargetNode(driver.node_id, join_address(driver.host, driver.port)),
            ChainEndpoint(hub.endpoint["rpc_url"], chain.user, chain.password, chain.zmq_blocks),
            child.pid,
            await driver.version(),
            await version(hub.chain),
        )
    except (CallFailed, ProcessFailed, Refused) as error:
        raise Refused(f"{OPTION} {name}: {error}") from error
    finally:
        await hub.stop([name])
        if driver is not None:
            await driver.leave()
        remove_run_directory(hub.directory)
