"""Bitcoinds with blocks and a mempool of their own, embedded or real, that a test kills, hangs or makes lie."""

import asyncio
import json
import signal
from contextlib import suppress

from backend_bench import BenchRuntime
from ledgers import CoreLedger
from ports import HOST, free_port
from waiting import block_until

from lnsim.chain.embedded import EmbeddedBitcoind
from lnsim.chain.model import ValidationRejected
from node.backend.chain.bitcoind.bitcoinds import Bitcoinds
from node.backend.chain.bitcoind.client import BitcoindClient
from node.backend.chain.bitcoind.rpc import BitcoindRpc
from node.backend.chain.bitcoind.source import Server
from node.config.bitcoind import BitcoindConfig, BitcoindFallbackConfig
from node.config.model import BackendConfig
from node.standalone import BitcoindConnections

NOW_S = 1_760_000_000.0
POLL_S = 0.2
RELAY_S = 120.0
RELAY_AT_ONCE = (f"-whitelist=noban,in,out@{HOST}",)


class Failure(Exception):  # noqa: N818 - what a lie raises to answer with an RPC error
    pass


class FaultyServer:
    """`lies` maps an RPC method to a function of its true result and its parameters."""

    def __init__(self, name, node=None, *, disablewallet=True):
        self.name, self.node = name, node or EmbeddedBitcoind(lambda: NOW_S, blocks=0)
        self.disablewallet = disablewallet
        self.is_dead = False
        self.hangs = set()  # methods; "*" for all
        self.lies = {}
        self.calls = []
        self.zmq = asyncio.Queue()
        self.node.chain.subscribe(self._publish)

    @property
    def chain(self):
        return self.node.chain

    def server(self, wallet=None):
        return Server(self.name, BitcoindClient(BitcoindRpc(self, lambda: ("", ""), wallet=wallet)), self)

    def follow(self, chain, *, but=0):
        """Take the other's blocks except for the last `but`, and then its transactions."""
        for block_hash in chain.ledger.active[: chain.height + 1 - but]:
            if self.chain.block(block_hash) is None:
                self.chain.submit_block(chain.block(block_hash).raw)
        for entry in list(chain.mempool):
            with suppress(ValidationRejected):
                self.chain.submit(entry.tx.raw)

    async def next(self):
        return await self.zmq.get()

    def _publish(self, event):
        if not self.is_dead and type(event).__name__ in ("TransactionAdded", "TipChanged"):
            self.zmq.put_nowait(event.tx.raw if hasattr(event, "tx") else None)

    async def post(self, path, body, headers, timeout_s):
        if self.is_dead:
            raise ConnectionRefusedError(f"nothing answers at {self.name}")
        asked = json.loads(body)
        calls = asked if isinstance(asked, list) else [asked]
        methods = [call["method"] for call in calls]
        self.calls += methods
        if self.hangs & {"*", *methods}:
            await asyncio.wait_for(asyncio.Event().wait(), timeout_s)
        replies = [self._answer(path.partition("/wallet/")[2] or None, call) for call in calls]
        return 200, json.dumps(replies if calls is asked else replies[0]).encode()

    def _answer(self, wallet, call):
        _, said = self.node.exchange(wallet, json.dumps(call).encode(), disablewallet=self.disablewallet)
        reply = json.loads(said)
        if (lie := self.lies.get(call["method"])) is None:
            return reply
        try:
            return {"id": call["id"], "result": lie(reply.get("result"), *call["params"])}
        except Failure as failure:
            return {"id": call["id"], "error": dict(zip(("code", "message"), failure.args, strict=True))}


def failing(code, message):
    def lie(*_):
        raise Failure(code, message)

    return lie


class Network:
    """A `Rig`'s ledger whose miner is not the node's bitcoind: the node has two others, `first` and `second`."""

    def __init__(self, ledger):
        self.ledger, self.runtime = ledger, BenchRuntime()

    def __getattr__(self, name):
        return getattr(self.ledger, name)

    def client(self, _=""):
        return self.bitcoinds

    def mine(self, count=1):
        self.relay()
        self.ledger.mine(count)
        self.relay()

    def mine_only(self, *txs):
        self.ledger.mine_only(*txs)
        self.relay()

    def give(self, *amounts_sat):
        self.ledger.give(*amounts_sat)
        self.relay()

    def hints(self):
        """The bench asks for these first, at each start."""
        self.bitcoinds = self.connect()
        return self

    async def next(self):
        return await self.bitcoinds.next()

    def close(self):
        self.bitcoinds.stop()


class EmbeddedNetwork(Network):
    def __init__(self, ledger):
        super().__init__(ledger)
        self.first, self.second = FaultyServer("first"), FaultyServer("second")
        self.relay()

    def connect(self):
        config = BackendConfig(bitcoind=BitcoindConfig(poll_interval_s=POLL_S))
        return Bitcoinds(self.runtime, config, [self.first.server(), self.second.server()])

    def relay(self):
        miner = self.ledger.node.chain
        for server in (each for each in (self.first, self.second) if not each.is_dead):
            server.follow(miner)
            for entry in list(server.chain.mempool):
                with suppress(ValidationRejected):
                    miner.submit(entry.tx.raw)

    def fail_first(self, _how="killed"):
        self.first.is_dead = True

    async def end(self):
        for node in (self.first.node, self.second.node):
            node.close()


class CoreFollower(CoreLedger):
    """With -disablewallet and ZMQ, and the miner as its only peer."""

    def __init__(self, program, directory, miner_port):
        self.zmq, self.is_dead = f"tcp://{HOST}:{free_port()}", False
        zmq = (f"-zmqpubhashblock={self.zmq}", f"-zmqpubrawtx={self.zmq}")
        super().__init__(
            program, directory, "-disablewallet", f"-addnode={HOST}:{miner_port}", *zmq, *RELAY_AT_ONCE
        )
        self.url = f"http://{HOST}:{self._port}"

    def create_wallet(self, name):
        """It can have none."""

    def mine(self, count=1):
        """Its blocks come from the miner."""

    def end(self):
        self._process.kill()
        self._process.wait()


class CoreNetwork(Network):
    """The node reaches its two over HTTP and ZMQ, and they the miner over P2P."""

    def __init__(self, program, directory, stack):
        port = free_port()
        miner = CoreLedger(program, directory / "miner", "-listen=1", f"-bind={HOST}:{port}", *RELAY_AT_ONCE)
        stack.callback(miner.end)
        super().__init__(miner)
        self.first = CoreFollower(program, directory / "first", port)
        stack.callback(self.first.end)
        self.second = CoreFollower(program, directory / "second", port)
        stack.callback(self.second.end)
        self._connections = []
        self.relay()

    def connect(self):
        fallback = BitcoindFallbackConfig(self.second.url, "u", "p", zmq=self.second.zmq)
        both = BitcoindConfig(self.first.url, "u", "p", zmq=self.first.zmq, fallbacks=(fallback,))
        self._connections.append(BitcoindConnections(self.runtime, BackendConfig(bitcoind=both)))
        return self._connections[-1].client

    def relay(self):
        def agree():
            return all(each.is_dead or self._agrees(each) for each in (self.first, self.second))

        block_until(agree, RELAY_S, "the bitcoinds agree", poll_s=0.02)

    def _agrees(self, follower):
        same_tip = follower.rpc("getbestblockhash") == self.ledger.rpc("getbestblockhash")
        return same_tip and set(follower.rpc("getrawmempool")) <= set(self.ledger.rpc("getrawmempool"))

    def fail_first(self, how):
        self.first.is_dead = True
        self.first._process.send_signal({"killed": signal.SIGKILL, "frozen": signal.SIGSTOP}[how])

    async def end(self):
        for each in self._connections:
            await each.close()
