"""Embedded bitcoinds, each with blocks and a mempool of its own, that a test kills, hangs or makes lie."""

import asyncio
import json
from contextlib import suppress

from lnsim.chain.embedded import EmbeddedNode
from lnsim.chain.model import Rejected
from node.backend.chain.bitcoind.client import Bitcoind
from node.backend.chain.bitcoind.rpc import BitcoindRpc
from node.backend.chain.bitcoind.source import Server

NOW_S = 1_760_000_000.0


class Failure(Exception):  # noqa: N818 - what a lie raises to answer with an RPC error
    pass


class FaultyServer:
    """`lies` maps an RPC method to a function of its true result and its parameters."""

    def __init__(self, name, node=None, *, disablewallet=True):
        self.name, self.node = name, node or EmbeddedNode(lambda: NOW_S, blocks=0)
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
        return Server(self.name, Bitcoind(BitcoindRpc(self, lambda: ("", ""), wallet=wallet)), self)

    def follow(self, chain, *, but=0):
        """Take the other's blocks except for the last `but`, and then its transactions."""
        for block_hash in chain.ledger.active[: chain.height + 1 - but]:
            if self.chain.block(block_hash) is None:
                self.chain.submit_block(chain.block(block_hash).raw)
        for entry in list(chain.mempool):
            with suppress(Rejected):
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
