"""Starts the node under test (the hub) and its chain as real processes."""

import asyncio
import contextlib
import datetime as dt
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct

from lnsim.chain.model import COIN, in_coins
from lnsim.peers.foreign.bitcoind import BitcoindProcess
from lnsim.process.api_client import CallableNode, CallFailed, ChainRpcClient, NodeApiClient, calls
from lnsim.process.clock import SharedClock
from lnsim.process.ports import LOOPBACK, ReservedPort
from lnsim.process.process import MODULES, Supervisor, command
from lnsim.scenario.clusters import BACKENDS
from node.config.addresses import join_address
from node.runtime.tls.certificates import IssuedCertificate, MemberRole, issue, new_authority, revocations

# Certificates for a cluster whose link is TLS, from a CA for one run.

DAYS = 2


class LinkCertificates:
    """The TLS files of the link, in their own directory, and the configuration that names them."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        directory.mkdir(parents=True)
        self._authority = new_authority(_now(), DAYS)
        (directory / "authority.pem").write_bytes(self._authority.certificate)
        (directory / "revoked.pem").write_bytes(revocations(self._authority, {}, _now()))

    @property
    def authority(self) -> IssuedCertificate:
        return self._authority

    def section(self, name: str, role: MemberRole) -> dict[str, str]:
        """Issue a member's certificate, and return its `tls` section."""
        issued = issue(self._authority, name, role, _now(), DAYS)
        key = self._directory / f"{name}.key"
        key.touch(mode=0o600)
        key.write_bytes(issued.key)
        (self._directory / f"{name}.pem").write_bytes(issued.certificate)
        files = {
            "certificate": f"{name}.pem",
            "key": key.name,
            "authority": "authority.pem",
            "revoked": "revoked.pem",
        }
        return {field: str(self._directory / file) for field, file in files.items()}


def _now() -> dt.datetime:
    return dt.datetime.now(dt.UTC).replace(microsecond=0)


# The node's web page, with notes of the injected faults.

PATIENCE_S = 10.0  # for a backend that is being killed: the note is sent when it is back
PAUSE_S = 0.2


class HubStatusPage:
    """The hub's web page: on loopback only, without a password, and allowed to drain frontends."""

    def __init__(self, api: CallableNode) -> None:
        self._api = api
        self._port = ReservedPort(LOOPBACK)  # the same after every restart
        self._telling: set[asyncio.Task[None]] = set()

    @property
    def url(self) -> str:
        return f"http://{self._address}/"

    @property
    def config(self) -> dict[str, Any]:
        """The backend's section."""
        return {"listen": self._address, "controls": True, "splices": True}

    @property
    def _address(self) -> str:
        return f"{LOOPBACK}:{self._port.number}"

    def note(self, text: str) -> None:
        """Post a note on the page, now or when the backend is back."""
        task = asyncio.get_running_loop().create_task(self._tell(text))
        self._telling.add(task)
        task.add_done_callback(self._telling.discard)

    async def _tell(self, text: str) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(PATIENCE_S):
                while True:
                    with contextlib.suppress(CallFailed):
                        await calls(self._api).note(text=text)
                        return
                    await asyncio.sleep(PAUSE_S)

    def close(self) -> None:
        for task in self._telling:
            task.cancel()
        self._port.close()


HUB = "hub"  # the clustered node's name, in wallets and in directories
MINER = ""  # the chain's own wallet, bitcoind's default one
FLUSH_INTERVAL_S = 0.2  # gossip is relayed at once, not after a minute
COINS = 4  # of a wallet
COIN_SAT = COIN
COINBASE_SAT = 50 * COIN
MATURITY = 100  # blocks until a coinbase can be spent
SPARE_BLOCKS = 10  # for the miner's own fees and change
MAX_OUTPUTS = 1_000  # of one transaction, a third of what is standard


class InitialUtxos(Struct, frozen=True):
    """A wallet's initial funds: separate UTXOs, so that it can fund that many channels at once."""

    coins: int = COINS
    coin_sat: int = COIN_SAT


class NodeUnderTest:
    """The node under test and its chain. Every name of a process is a key of `supervisor.children`."""

    def __init__(
        self,
        directory: Path,
        frontends: int,
        report: Callable[[str, str], None],
        listen: str = LOOPBACK,
        supervisor: Supervisor | None = None,
    ) -> None:
        """`listen`: the address of this machine at which peers reach frontends and chain."""
        self.directory = directory
        self.supervisor = supervisor or Supervisor(directory, report)
        self.report = report
        self.frontends = [f"f{number}" for number in range(1, frontends + 1)]
        self.node_id = ""
        self.endpoint: dict[str, Any] = {}  # the chain's
        # in place of `lnsim chain`; to be set before `start_chain`
        self.chain_program: BitcoindProcess | None = None
        self.is_standalone = False  # the backend's process takes peers itself; set before `start_backend`
        self._listen = listen
        self._port = ReservedPort(listen)
        self._own_ports = {name: ReservedPort(listen) for name in self.frontends}
        self.page: HubStatusPage | None = None
        self.certificates: LinkCertificates | None = None
        self._link_port: ReservedPort | None = None  # of TLS
        self.api_address = f"unix:{directory / HUB / 'api.sock'}"
        self.api_password = ""
        self.clock: SharedClock | None = None  # not the chain's: Core's engine refuses blocks from the future

    def command(self, name: str) -> list[str]:
        """How to run a command of this distribution on the run's clock."""
        return command(name) if self.clock is None else self.clock.command(MODULES[name])

    @property
    def address(self) -> str:
        """Where the frontends listen, all of them."""
        return join_address(self._listen, self._port.number)

    @property
    def frontend_addresses(self) -> dict[str, str]:
        """Where each frontend listens alone."""
        return {name: join_address(self._listen, port.number) for name, port in self._own_ports.items()}

    @property
    def link(self) -> str:
        """The address at which the backend listens for frontends."""
        if self._link_port is not None:
            return join_address(LOOPBACK, self._link_port.number)
        return f"unix:{self.directory / HUB / 'link.sock'}"

    def use_tls(self) -> None:
        """Use TLS over TCP for the link. Call it before the node starts."""
        self.certificates, self._link_port = (
            LinkCertificates(self.directory / "certs"),
            ReservedPort(LOOPBACK),
        )

    def serve_page(self) -> HubStatusPage:
        """Serve the node's web page. Call it before the node starts."""
        self.page = HubStatusPage(self.api)
        return self.page

    @property
    def api(self) -> NodeApiClient:
        return NodeApiClient(self.api_address, self.api_password)

    @property
    def chain(self) -> ChainRpcClient:
        return self.wallet(None)

    def wallet(self, name: str | None) -> ChainRpcClient:
        return ChainRpcClient(
            self.endpoint["rpc_url"], self.endpoint["user"], self.endpoint["password"], name
        )

    @property
    def miner(self) -> ChainRpcClient:
        """The wallet that blocks pay."""
        return self.wallet(self.endpoint.get("miner", MINER))

    async def mine(self, blocks: int) -> int:
        """Returns the new height."""
        address = await self.miner.call("getnewaddress")
        await self.chain.call("generatetoaddress", blocks, address)
        height: int = await self.chain.call("getblockcount")
        return height

    async def start_chain(self, utxos_by_node: Mapping[str, InitialUtxos], more_sat: int = 0) -> None:
        """Start the chain, and fund a wallet for each name. Raises ProcessFailed, CallFailed.

        `more_sat`: extra funds for nodes with their own wallets, which `give` pays later.
        """
        directory = self.directory / "chain"
        directory.mkdir()
        total_sat = more_sat + sum(
            initial_utxos.coins * initial_utxos.coin_sat for initial_utxos in utxos_by_node.values()
        )
        blocks = MATURITY + SPARE_BLOCKS + total_sat // COINBASE_SAT
        if self.chain_program is None:
            argv = [*command("lnsim"), "chain", "--datadir", str(directory), "--blocks", str(blocks)]
            argv += ["--host", self._listen]
            self.endpoint = (await self.supervisor.start("chain", argv)).ready
        else:
            self.endpoint = await self.chain_program.start(self.supervisor, directory, blocks)
        await self.give(
            [
                output
                for name, initial_utxos in utxos_by_node.items()
                for output in await self._coins(name, initial_utxos)
            ]
        )

    async def give(self, outputs: Sequence[tuple[str, str]]) -> None:
        """Pay these addresses from the miner's wallet, in blocks of their own."""
        for start in range(0, len(outputs), MAX_OUTPUTS):
            await self.miner.call("sendmany", "", dict(outputs[start : start + MAX_OUTPUTS]))
            await self.mine(1)

    async def _coins(self, name: str, initial_utxos: InitialUtxos) -> list[tuple[str, str]]:
        """Create a wallet, and return the addresses and amounts to fund it with."""
        await self.chain.call("createwallet", name)
        amount = in_coins(initial_utxos.coin_sat)
        return [(await self.wallet(name).call("getnewaddress"), amount) for _ in range(initial_utxos.coins)]

    async def start_backend(self, more: Mapping[str, Any], argv: Sequence[str] = ()) -> None:
        """`more` is added to its configuration; `argv` runs it, in place of `lnnode backend` or `standalone`."""
        kind, config = "backend", self.backend_config(more)
        if self.is_standalone:
            kind, config = "standalone", {"listen": self.address, "backend": config}
        argv = [*(argv or [*self.command("lnnode"), kind]), self.write("backend", config)]
        child = await self.supervisor.start("backend", argv, restart=True)
        self.node_id = child.ready["node_id"]

    def backend_config(self, more: Mapping[str, Any]) -> dict[str, Any]:
        tls = self.certificates
        return {
            "data_dir": str(self.directory / HUB),
            "alias": HUB,
            "flush_interval_s": FLUSH_INTERVAL_S,
            "announce_addresses": [self.address],
            "bitcoind": bitcoind_config(self.endpoint, HUB),
            "log": {"level": "warning"},
            **({} if self.page is None else {"web": self.page.config}),
            **({"link": self.link, "tls": tls.section("main", MemberRole.BACKEND)} if tls else {}),
            **more,
        }

    async def start_frontend(self, name: str, more: Mapping[str, Any], lnnode: Sequence[str] = ()) -> None:
        """`more` is added to its configuration, and `lnnode` replaces that command."""
        config = {
            "id": name,
            "listen": self.address,
            "own_listen": self.frontend_addresses.get(name, ""),
            "backend": self.link,
            "reconnect_s": 0.1,
            "log": {"level": "warning"},
            **({"tls": self.certificates.section(name, MemberRole.FRONTEND)} if self.certificates else {}),
            **more,
        }
        argv = [*(lnnode or self.command("lnnode")), "frontend", self.write(name, config)]
        await self.supervisor.start(name, argv, restart=True)

    async def stop(self, first: Sequence[str] = ()) -> None:
        """Stop all processes, peers first, so that none outlives one that it depends on."""
        supervisor = self.supervisor
        for group in (first, self.frontends, BACKENDS, ["chain"]):
            await supervisor.stop([name for name in group if name in supervisor.children])
        await supervisor.stop()
        for held in (self._port, *self._own_ports.values(), self._link_port, self.chain_program, self.page):
            if held is not None:
                held.close()

    def write(self, name: str, config: dict[str, Any]) -> str:
        """Write a process's configuration file, and return its path."""
        path = self.directory / f"{name}.yaml"
        path.write_bytes(msgspec.yaml.encode(config))
        return str(path)


def peer_config(directory: Path, name: str, chain: dict[str, Any], flush_interval_s: float) -> dict[str, Any]:
    """A configuration of `lnnode standalone` for a simulated peer."""
    return {
        "listen": "127.0.0.1:0",
        "backend": {
            "data_dir": str(directory / name),
            "alias": name,
            "flush_interval_s": flush_interval_s,
            "bitcoind": bitcoind_config(chain, name),
            "log": {"level": "warning"},
        },
    }


def bitcoind_config(chain: dict[str, Any], wallet: str) -> dict[str, Any]:
    """A node's `bitcoind` section, from the chain's ready line."""
    return {
        "url": chain["rpc_url"],
        "user": chain["user"],
        "password": chain["password"],
        "zmq": chain["zmq"] or "",
        "wallet": wallet,
    }
