"""Where a chapter is told: bitcoind, the subject `me` (a real LND, or lnd-api), and the real LNDs `alice` and `bob`."""

import asyncio
import base64
import hashlib
import json
import shutil
from pathlib import Path

import aiohttp
from story.story_client import Client, Stream

from lnsim.peers.foreign.bitcoind import BitcoindProcess
from lnsim.peers.hub import InitialUtxos, NodeUnderTest, bitcoind_config
from lnsim.process.ports import LOOPBACK, ReservedPort
from lnsim.process.process import ExternalProgram, command
from lnsim.process.waiting import wait_until

WAIT_S = 120
COINS, COIN_BTC = 6, "0.1"
PUSH_SAT = 1_000_000
LND_OPTIONS = """--noseedbackup --nobootstrap --trickledelay=200 --accept-keysend --maxpendingchannels=10
    --bitcoin.regtest --bitcoin.node=bitcoind --bitcoin.defaultchanconfs=3 --bitcoin.feerate=200
    --caches.rpc-graph-cache-duration=0 --color=#3399ff --wtclient.active --wtclient.sweep-fee-rate=40"""


class Story:
    """`async with` it. Three public channels, with `PUSH_SAT` pushed in each.

    `to_alice` has 2.0M sat, `to_bob` 2.1M and `alice_bob` 2.2M; each is the opener's entry of ListChannels.
    """

    def __init__(self, directory: Path, subject: str):
        self.subject = subject
        self.steps = {}  # the answers, by the step's label
        self.names = {}  # of what differs from one network to the next
        self.hub = NodeUnderTest(directory, 0, lambda *_: None)  # for its chain: `hub.chain`, `hub.miner`
        self._ports = []
        self.nodes = self.me, self.alice, self.bob = [self._client(name) for name in ("me", "alice", "bob")]

    # What chapters use.

    async def step(self, label, call, /, **fields):
        """Makes a call of the subject, and records the answer or the refusal."""
        return self.record(label, await self.me.ask(call, **fields))

    def stream(self, call, /, **fields) -> Stream:
        """Of the subject. Record what it says: `story.record(label, await stream.take(2))`."""
        return self.me.stream(call, **fields)

    def record(self, label, answer):
        assert label not in self.steps, label
        self.steps[label] = json.loads(json.dumps(answer))
        return answer

    def name(self, value, name):
        """Compares an id by this name wherever it appears, instead of only by its length."""
        self.names[str(value)] = f"<{name}>"
        if len(str(value)) >= 64:
            for data in (bytes.fromhex(value), bytes.fromhex(value)[::-1]):
                self.names[base64.b64encode(data).decode()] = (
                    f"<{name}, {'' if data.hex() == value else 'reversed '}bytes>"
                )

    @staticmethod
    def secret(word) -> tuple[bytes, bytes]:
        """A preimage that is the same in both networks, and its hash."""
        preimage = hashlib.sha256(word.encode()).digest()
        return preimage, hashlib.sha256(preimage).digest()

    async def until(self, node, call, is_ready, /, **fields):
        """Asks until `is_ready(answer)` is true, and returns that answer."""
        answer = {}

        async def ready():
            nonlocal answer
            answer = await node.ask(call, **fields)
            return "error" not in answer and is_ready(answer)

        try:
            await wait_until(ready, WAIT_S, f"{call} of {node.name} ({self.subject})", 0.2)
        except Exception as error:
            error.add_note(f"the last answer: {answer}")
            raise
        return answer

    async def mine(self, blocks):
        height = await self.hub.mine(blocks)
        for node in self.nodes:
            await self.until(
                node, "GetInfo", lambda info: info["block_height"] == height and info["synced_to_chain"]
            )
        return height

    async def in_mempool(self, txid):
        async def ready():
            return txid in await self.hub.chain.call("getrawmempool")

        await wait_until(ready, WAIT_S, f"{txid} in the mempool")

    async def funded(self, point, name) -> str:
        """From a ChannelPoint to "TXID:OUTPUT", once bitcoind has the transaction. Names it."""
        txid = base64.b64decode(point["funding_txid_bytes"])[::-1].hex()
        await self.in_mempool(txid)
        self.name(txid, f"funding of {name}")
        self.names[f"{txid}:{point['output_index']}"] = f"<point of {name}>"
        return f"{txid}:{point['output_index']}"

    async def active(self, node, point, name=""):
        """The channel's entry of ListChannels, once it is active. Names its chan_id."""

        def entry(answer):
            return next((c for c in answer["channels"] if c["channel_point"] == point and c["active"]), None)

        channel = entry(await self.until(node, "ListChannels", entry))
        if name:
            self.name(channel["chan_id"], f"id of {name}")
        return channel

    # Setting up.

    async def __aenter__(self):
        try:
            await self._start()
            await self._open()
        except BaseException:
            await self.__aexit__()
            raise
        return self

    async def __aexit__(self, *_):
        for node in self.nodes:
            await node.close()
        for child in self.hub.supervisor.children.values():
            child.stopping = True
            child.kill()
        await self.hub.stop()
        for port in self._ports:
            port.close()

    def _client(self, name):
        self._ports += [ReservedPort(LOOPBACK) for _ in range(3)]
        addresses = [f"{LOOPBACK}:{port.number}" for port in self._ports[-3:]]
        self.name(addresses[0], f"address of {name}")
        return Client(name, self.hub.directory / name, *addresses)

    async def _start(self):
        self.hub.directory.mkdir()
        self.hub.chain_program = BitcoindProcess(shutil.which("bitcoind"))
        await self.hub.start_chain({"me": InitialUtxos(coins=0)})
        subject = self._start_lnd if self.subject == "lnd" else self._start_ours
        await asyncio.gather(subject(self.me), self._start_lnd(self.alice), self._start_lnd(self.bob))
        outputs = []
        for node in self.nodes:
            node.id = (await node.call("GetInfo"))["identity_pubkey"]
            self.name(node.id, node.name)
            outputs += [((await node.call("NewAddress"))["address"], COIN_BTC) for _ in range(COINS)]
        await self.hub.give(outputs)
        await self.mine(1)

    async def _start_lnd(self, node):
        chain = self.hub.endpoint
        argv = [
            shutil.which("lnd"),
            *LND_OPTIONS.split(),
            f"--lnddir={node.directory}",
            f"--alias={node.name}",
        ]
        argv += [f"--listen={node.address}", f"--externalip={node.address}"]
        argv += [f"--rpclisten={node.rpc}", f"--restlisten={node.rest}"]
        argv += [f"--bitcoind.rpchost={LOOPBACK}:{chain['rpc_port']}", f"--bitcoind.rpcuser={chain['user']}"]
        argv += [f"--bitcoind.rpcpass={chain['password']}", f"--bitcoind.zmqpubrawblock={chain['zmq']}"]
        argv += [f"--bitcoind.zmqpubrawtx={chain['zmq_tx']}"]

        async def is_ready():
            try:
                node.macaroon()
                return (await node.ask("GetState", using="")).get("state") == "SERVER_ACTIVE"
            except (OSError, aiohttp.ClientError):
                return False

        await self.hub.supervisor.supervise(
            ExternalProgram(node.name, argv, self.hub.directory, is_ready, WAIT_S)
        )

    async def _start_ours(self, node):
        backend = {
            "data_dir": str(node.directory / "node"),
            "alias": node.name,
            "color": "3399ff",
            "announce_addresses": [node.address],
            "flush_interval_s": 0.2,
            "bitcoind": bitcoind_config(self.hub.endpoint, "me"),
            "channels": {"minimum_depth": 3, "max_accepted_htlcs": 483},
        }
        config = self.hub.write("node", {"listen": node.address, "backend": backend})
        await self.hub.supervisor.start("node", [*command("lnnode"), "standalone", config])
        api = {"api": f"unix:{backend['data_dir']}/api.sock", "directory": str(node.directory)}
        config = self.hub.write("lnd-api", {**api, "listen": node.rest, "rpc_listen": node.rpc})
        await self.hub.supervisor.start("lnd-api", [*command("lnd-api"), config])

    async def _open(self):
        me, alice, bob = self.nodes
        plan = {"to_alice": (me, alice), "to_bob": (me, bob), "alice_bob": (alice, bob)}
        points = {}
        for number, (name, (one, other)) in enumerate(plan.items()):
            await one.call("ConnectPeer", addr={"pubkey": other.id, "host": other.address})
            order = {
                "local_funding_amount": 2_000_000 + 100_000 * number,
                "push_sat": PUSH_SAT,
                "sat_per_vbyte": 5,
            }
            opened = await self.until(one, "OpenChannelSync", bool, node_pubkey=other.key, **order)
            points[name] = await self.funded(opened, name)
            await self.mine(1)  # so that short channel ids have the same order in both networks
        await self.mine(6)
        for name, (one, _) in plan.items():
            setattr(self, name, channel := await self.active(one, points[name], name))
            for node in self.nodes:
                await self.until(
                    node,
                    "GetChanInfo",
                    lambda edge: edge["node1_policy"] and edge["node2_policy"],
                    chan_id=channel["chan_id"],
                )
        for node in self.nodes:
            await self.until(me, "GetNodeInfo", lambda info: info["node"]["alias"], pub_key=node.id)
