"""Starts other implementations for `lnsim bench relay --against`, tuned to relay, each on a bitcoind."""

from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager

from msgspec import Struct

from lnsim.commands.run.show import Quiet
from lnsim.peers.foreign.bitcoind import Bitcoind, version
from lnsim.peers.foreign.core_lightning import CoreLightning
from lnsim.peers.foreign.driver import COINS, Driver, require
from lnsim.peers.foreign.eclair import Eclair
from lnsim.peers.foreign.lnd import Lnd
from lnsim.peers.foreign.native_ldk import LdkNode
from lnsim.peers.foreign.neighbourhood import bitcoind_of, give_coins, start_node
from lnsim.peers.hub import COIN_SAT, Hub
from lnsim.process.api_client import CallFailed
from lnsim.process.place import make_place, remove_place
from lnsim.process.process import ProcessFailed
from lnsim.stages.target.target import ChainEndpoint, Target
from node.errors import Refused
from node.runtime.addresses import join_address

OPTION = "--against"


class Rival(Struct, frozen=True):
    """No setting may give up durability. All log warnings only, as our node does here."""

    kind: type[Driver]
    settings: tuple[str, ...]
    warm_up_s: float = 0.0  # where it needs longer than the others


RIVALS: Mapping[str, Rival] = {
    # By default it signs after 50 ms or 10 updates, and each signature covers every HTLC anew.
    "lnd": Rival(Lnd, ("channel-commit-interval=10ms", "channel-commit-batch-size=300")),
    # Every HTLC passes a hook of keysend, and every revocation one of chanbackup.
    "cln": Rival(
        CoreLightning,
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
    "eclair": Rival(
        Eclair,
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
    "ldk-node": Rival(LdkNode, ("relay=true",)),
}


class Running(Struct, frozen=True):
    target: Target
    chain: ChainEndpoint
    pid: int
    version: str
    chain_version: str


def choose(names: Iterable[str], tunings: Iterable[str] = ()) -> dict[str, Rival]:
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
        chosen[name] = Rival(rival.kind, (*rival.settings, setting), rival.warm_up_s)
    for name, rival in chosen.items():  # now, and not after minutes of measuring
        for program in (rival.kind.program, "bitcoind"):
            require(program, f"{OPTION} {name}")
    return chosen


@asynccontextmanager
async def running(name: str, rival: Rival) -> AsyncIterator[Running]:
    """Up and with coins, which some need before they accept an anchor channel. Raises Refused."""
    hub = Hub(make_place("rival"), 0, Quiet().say)
    hub.chain_program = Bitcoind(require("bitcoind", OPTION))
    driver = None
    try:
        await hub.start_chain({}, COINS * COIN_SAT)
        chain = bitcoind_of(hub)
        (directory := hub.directory / name).mkdir()
        driver = rival.kind(require(rival.kind.program, OPTION), name, directory, chain)
        driver.settings, driver.is_verbose = rival.settings, False
        child = await start_node(driver, hub)
        await give_coins(hub, {driver: (COINS, COIN_SAT)})
        assert child.pid is not None, "it has just answered"
        yield Running(
            Target(driver.node_id, join_address(driver.host, driver.port)),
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
        remove_place(hub.directory)
