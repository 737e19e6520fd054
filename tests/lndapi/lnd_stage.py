"""A cluster with a peer and a channel between them, and LND's API in front of it, each process as an operator starts it."""

import json
import ssl
from pathlib import Path

import aiohttp

from lnsim.chain.model import DEPTH
from lnsim.peers.hub import HUB
from lnsim.process.process import command
from lnsim.process.waiting import wait_until
from lnsim.stages.cluster.cluster import ManualCluster

CAPACITY_SAT = 2_000_000
CHANNEL_TIMEOUT_S = 60.0


class Stage:
    """`async with Stage(directory) as stage`; `stage.alice` is the peer, and whoever is named besides has a channel too."""

    def __init__(self, directory: Path, *others: str) -> None:
        self.directory = directory
        self.cluster = ManualCluster(directory, 1, ["alice", *others], lambda *_: None)
        self.alice, *self.others = self.cluster.peers

    async def __aenter__(self):
        try:
            await self.cluster.start()
            await self._open()
            self._process = await self._front()
        except BaseException:
            await self.cluster.stop()
            raise
        ready = self._process.ready
        self.rest = f"https://{ready['rest']}"
        self.rpc = ready["rpc"]
        self.certificate = Path(ready["certificate"])
        self.macaroons = Path(ready["macaroons"])
        self.session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(ssl=ssl.create_default_context(cafile=self.certificate), limit=0)
        )
        return self

    async def __aexit__(self, *_):
        await self.session.close()
        await self.cluster.stop()

    async def _open(self) -> None:
        """Half of each channel's money on either side."""
        api, peers = self.cluster.api, self.cluster.peers
        half_msat = CAPACITY_SAT * 1_000 // 2
        for peer in peers:
            await api.call("connect", node_id=f"{peer.node_id}@{peer.address}")
            await api.call("open", node_id=peer.node_id, funding_sat=CAPACITY_SAT, push_msat=half_msat)
        await self.cluster.mine(DEPTH)

        async def usable():
            """From either side."""
            seen = [channel for node in (api, *peers) for channel in await node.call("channels")]
            return all(channel["usable"] for channel in seen)

        await wait_until(usable, CHANNEL_TIMEOUT_S, "a channel that can be used")

        async def known():
            """Who pays another one has to know both channels, and what they cost."""
            graphs = [(await peer.call("graph"))["channels"] for peer in peers]
            return all(len(seen) == len(peers) and all(all(c["updates"]) for c in seen) for seen in graphs)

        if len(peers) > 1:
            await wait_until(known, CHANNEL_TIMEOUT_S, "everybody's way to everybody")

    async def _front(self):
        config = self.directory / "lnd-api.yaml"
        settings = {
            "api": f"unix:{self.directory / HUB / 'api.sock'}",
            "listen": "127.0.0.1:0",
            "rpc_listen": "127.0.0.1:0",
            "directory": str(self.directory / "lnd"),
        }
        config.write_text(json.dumps(settings))  # which is YAML, too
        await self.cluster.supervisor.start("lnd-api", [*command("lnd-api"), str(config)])
        return self.cluster.supervisor.children["lnd-api"]

    @property
    def log(self) -> str:
        return (self.directory / "lnd-api.log").read_text()

    def macaroon(self, role: str = "admin") -> str:
        """In hex, as clients send it."""
        return (self.macaroons / f"{role}.macaroon").read_bytes().hex()

    def ask(self, method: str, path: str, *, role: str = "admin", macaroon: str | None = None, **more):
        """`async with` it: the response."""
        headers = {"Grpc-Metadata-macaroon": self.macaroon(role) if macaroon is None else macaroon}
        return self.session.request(method, self.rest + path, headers=headers, **more)

    async def get(self, path: str, **more):
        async with self.ask("GET", path, **more) as response:
            return await response.json()

    async def post(self, path: str, **fields):
        async with self.ask("POST", path, json=fields) as response:
            return await response.json()
