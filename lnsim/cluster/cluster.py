"""A chain, a backend, frontends and simulated peers, as real processes on this machine."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from pathlib import Path
from typing import Any, Protocol, TypeVar

import msgspec
from msgspec import Struct

from lnsim.api_client import CallFailed, ChainRpc, NodeApi
from lnsim.chain.model import COIN
from lnsim.cluster.certs import Certificates
from lnsim.cluster.page import HubPage
from lnsim.cluster.peer import Peer, bitcoind_config, peer_config
from lnsim.cluster.ports import LOOPBACK, ReservedPort
from lnsim.cluster.process import Supervisor, command
from lnsim.scenario.clusters import BACKENDS
from lnsim.stage import PeerNode
from node.runtime.addresses import join_address
from node.runtime.certificates import Role

T = TypeVar("T")

HUB = "hub"  # the clustered node's name, in wallets and in directories
MINER = ""  # the chain's own wallet, bitcoind's default one
FLUSH_INTERVAL_S = 0.2  # gossip reaches peers at once: nobody watches for a minute
COINS = 4  # of a wallet
COIN_SAT = COIN
COINBASE_SAT = 50 * COIN
MATURITY = 100  # blocks until a coinbase can be spent
SPARE_BLOCKS = 10  # for the miner's own fees and change
MAX_OUTPUTS = 1_000  # of one transaction, a third of what is standard
DEPTH = 6  # BOLT 7: confirmations before a channel may be announced


class Purse(Struct, frozen=True):
    """What is in a wallet at the start: separate coins, so that it can fund as many channels at once."""

    coins: int = COINS
    coin_sat: int = COIN_SAT


class ChainProgram(Protocol):
    """What runs the chain, where that is not `lnsim chain`."""

    async def start(self, supervisor: Supervisor, directory: Path, blocks: int) -> dict[str, Any]:
        """Its endpoint as `lnsim chain` tells it, and `miner`: the wallet with the coins of these blocks."""
        ...

    def close(self) -> None: ...


class Hub:
    """The node under test and its chain. Every name of a process is a key of `supervisor.children`."""

    def __init__(
        self, directory: Path, frontends: int, report: Callable[[str, str], None], listen: str = LOOPBACK
    ) -> None:
        """`listen`: the address of this machine at which peers reach frontends and chain."""
        self.directory = directory
        self.supervisor = Supervisor(directory, report)
        self.report = report
        self.frontends = [f"f{number}" for number in range(1, frontends + 1)]
        self.node_id = ""
        self.endpoint: dict[str, Any] = {}  # the chain's
        self.chain_program: ChainProgram | None = None  # to be set before `start_chain`
        self.is_standalone = False  # the backend's process takes peers itself; set before `start_backend`
        self._listen = listen
        self._port = ReservedPort(listen)
        self.page: HubPage | None = None

    @property
    def address(self) -> str:
        """Where the frontends listen, all of them."""
        return join_address(self._listen, self._port.number)

    @property
    def link(self) -> str:
        """Where the backend takes frontends in."""
        return f"unix:{self.directory / HUB / 'link.sock'}"

    def serve_page(self) -> HubPage:
        """Have the node show itself in a browser; before it starts."""
        self.page = HubPage(self.api)
        return self.page

    @property
    def api(self) -> NodeApi:
        return NodeApi(f"unix:{self.directory / HUB / 'api.sock'}")

    @property
    def chain(self) -> ChainRpc:
        return self.wallet(None)

    def wallet(self, name: str | None) -> ChainRpc:
        return ChainRpc(self.endpoint["rpc_url"], self.endpoint["user"], self.endpoint["password"], name)

    @property
    def miner(self) -> ChainRpc:
        """The wallet that blocks pay."""
        return self.wallet(self.endpoint.get("miner", MINER))

    async def mine(self, blocks: int) -> int:
        """Returns the new height."""
        address = await self.miner.call("getnewaddress")
        await self.chain.call("generatetoaddress", blocks, address)
        height: int = await self.chain.call("getblockcount")
        return height

    async def start_chain(self, purses: Mapping[str, Purse], more_sat: int = 0) -> None:
        """A chain, and a wallet with coins in it for each name. Raises ProcessFailed, CallFailed.

        `more_sat`: for whoever has a wallet of its own, and will be given that by `give`.
        """
        directory = self.directory / "chain"
        directory.mkdir()
        total_sat = more_sat + sum(purse.coins * purse.coin_sat for purse in purses.values())
        blocks = MATURITY + SPARE_BLOCKS + total_sat // COINBASE_SAT
        if self.chain_program is None:
            argv = [*command("lnsim"), "chain", "--datadir", str(directory), "--blocks", str(blocks)]
            argv += ["--host", self._listen]
            self.endpoint = (await self.supervisor.start("chain", argv)).ready
        else:
            self.endpoint = await self.chain_program.start(self.supervisor, directory, blocks)
        await self.give(
            [output for name, purse in purses.items() for output in await self._coins(name, purse)]
        )

    async def give(self, outputs: Sequence[tuple[str, str]]) -> None:
        """Of the miner's coins: addresses with what each is to get, in blocks of their own."""
        for start in range(0, len(outputs), MAX_OUTPUTS):
            await self.miner.call("sendmany", "", dict(outputs[start : start + MAX_OUTPUTS]))
            await self.mine(1)

    async def _coins(self, name: str, purse: Purse) -> list[tuple[str, str]]:
        """A new wallet's addresses, and what each is to get."""
        await self.chain.call("createwallet", name)
        amount = in_coins(purse.coin_sat)
        return [(await self.wallet(name).call("getnewaddress"), amount) for _ in range(purse.coins)]

    async def start_backend(self, more: Mapping[str, Any], argv: Sequence[str] = ()) -> None:
        """`more` is added to its configuration; `argv` runs it, in place of `lnnode backend` or `standalone`."""
        kind, config = "backend", self.backend_config(more)
        if self.is_standalone:
            kind, config = "standalone", {"listen": self.address, "backend": config}
        argv = [*(argv or [*command("lnnode"), kind]), self.write("backend", config)]
        child = await self.supervisor.start("backend", argv, restart=True)
        self.node_id = child.ready["node_id"]

    def backend_config(self, more: Mapping[str, Any]) -> dict[str, Any]:
        return {
            "data_dir": str(self.directory / HUB),
            "alias": HUB,
            "flush_interval_s": FLUSH_INTERVAL_S,
            "announce_addresses": [self.address],
            "bitcoind": bitcoind_config(self.endpoint, HUB),
            "log": {"level": "warning"},
            **({} if self.page is None else {"web": self.page.config}),
            **more,
        }

    async def start_frontend(self, name: str, more: Mapping[str, Any]) -> None:
        """`more` is added to its configuration."""
        config = {
            "id": name,
            "listen": self.address,
            "backend": self.link,
            "reconnect_s": 0.1,
            "log": {"level": "warning"},
            **more,
        }
        argv = [*command("lnnode"), "frontend", self.write(name, config)]
        await self.supervisor.start(name, argv, restart=True)

    async def stop(self, first: Sequence[str] = ()) -> None:
        """Everything down, in the order in which it does not miss each other: peers first."""
        supervisor = self.supervisor
        for group in (first, self.frontends, BACKENDS, ["chain"]):
            await supervisor.stop([name for name in group if name in supervisor.children])
        await supervisor.stop()
        self._port.close()
        if self.chain_program is not None:
            self.chain_program.close()
        if self.page is not None:
            self.page.close()

    def write(self, name: str, config: dict[str, Any]) -> str:
        """The configuration of a process; its path."""
        path = self.directory / f"{name}.yaml"
        path.write_bytes(msgspec.yaml.encode(config))
        return str(path)


class Entrance(Protocol):
    """What peers come through, in place of the port that the frontends share."""

    @property
    def address(self) -> str: ...

    async def open(self) -> None:
        """Returns once peers can come. Raises ProcessFailed, CallFailed."""
        ...

    def frontend_config(self, name: str) -> Mapping[str, Any]: ...

    def peer_config(self) -> Mapping[str, Any]:
        """The section `tor` of a peer that comes this way."""
        ...


class Neighbours(Protocol):
    """Nodes of other implementations, beside the simulated peers."""

    @property
    def nodes(self) -> Sequence[PeerNode]: ...

    @property
    def names(self) -> Sequence[str]:
        """Of the processes that were started."""
        ...

    @property
    def total_sat(self) -> int:
        """What they will be given."""
        ...

    async def start(self, hub: Hub, say: Callable[[str, str], None]) -> None:
        """Raises ProcessFailed, CallFailed."""
        ...

    async def leave(self) -> None:
        """Once their processes are stopped."""
        ...


class Cluster(Hub):
    """A node under test and simulated peers, each in a process of its own. `start`, use, `stop`."""

    def __init__(
        self,
        directory: Path,
        frontends: int,
        peers: list[str],
        report: Callable[[str, str], None],
        channels: Mapping[str, Any] | None = None,
        *,
        tls: bool = False,
    ) -> None:
        """`channels` is that section of every node's configuration; `tls`: the link is TLS over TCP."""
        super().__init__(directory, frontends, report)
        self.certificates = Certificates(directory / "certs") if tls else None
        self._link_port = ReservedPort(LOOPBACK)  # of TLS
        self._channels = dict(channels or {})
        self.peers = [Peer(name) for name in peers]
        self.entrance: Entrance | None = None  # to be set before `start`
        self.by_entrance: Sequence[Peer] = ()
        self.neighbours: Neighbours | None = None  # the same

    @property
    def everyone(self) -> Sequence[PeerNode]:
        """Around the node under test."""
        return [*self.peers, *(self.neighbours.nodes if self.neighbours else ())]

    async def start(self) -> None:
        """Everything up: the chain first, all others at once. Raises ProcessFailed."""
        opening = [] if self.entrance is None else [self.entrance.open()]
        await all_of(self._start_hub(), *(peer.spawn(self.supervisor) for peer in self.peers), *opening)
        await all_of(*map(self._begin, self.peers))

    async def stop(self, first: Sequence[str] = ()) -> None:
        neighbours = self.neighbours.names if self.neighbours else ()
        await super().stop([*first, *(peer.name for peer in self.peers), *neighbours])
        if self.neighbours:
            await self.neighbours.leave()
        self._link_port.close()

    async def _start_hub(self) -> None:
        purses = dict.fromkeys((HUB, *(peer.name for peer in self.peers)), Purse())
        await self.start_chain(purses, self.neighbours.total_sat if self.neighbours else 0)
        await all_of(
            *([self.neighbours.start(self, self.report)] if self.neighbours else ()),
            self.start_backend({"channels": self._channels, **self._private("main", Role.BACKEND)}),
            *(self.start_frontend(name, self._frontend(name)) for name in self.frontends),
        )

    def _frontend(self, name: str) -> dict[str, Any]:
        more = {} if self.entrance is None else self.entrance.frontend_config(name)
        return {**self._private(name, Role.FRONTEND), **more}

    def _private(self, name: str, role: Role) -> dict[str, Any]:
        """What a member's configuration says of the link, where that is TLS."""
        if self.certificates is None:
            return {}
        field = "link" if role is Role.BACKEND else "backend"
        return {
            field: f"127.0.0.1:{self._link_port.number}",
            "tls": self.certificates.section(name, role),
        }

    async def _begin(self, peer: Peer) -> None:
        config = peer_config(self.directory, peer.name, self.endpoint, FLUSH_INTERVAL_S)
        config["backend"]["channels"] = self._channels
        if self.entrance is not None and peer in self.by_entrance:
            config["backend"]["tor"] = self.entrance.peer_config()
        await peer.begin(config)


def in_coins(sat: int) -> str:
    """As the RPC takes amounts."""
    return f"{sat / COIN:.8f}"


async def all_of(*works: Coroutine[Any, Any, T]) -> list[T]:
    """Results of all at once, in order; when one fails or we are cancelled, the others end first."""
    tasks = [asyncio.create_task(work) for work in works]
    try:
        return await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def wait_until(
    ready: Callable[[], Awaitable[bool]], timeout_s: float, what: str, pause_s: float = 0.05
) -> None:
    """Ask again until the answer is true. Raises CallFailed that says what did not happen."""
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + timeout_s
    while True:
        if await ready():
            return
        if loop.time() > deadline_s:
            raise CallFailed(f"{what}: not within {timeout_s:g} s")
        await asyncio.sleep(pause_s)
