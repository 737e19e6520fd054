"""A real bitcoind in the shape of `EmbeddedBitcoind`, so that a story written for the `chain` fixture runs on both.

Two things are not Core's: fee estimates, which regtest has none of, and notifications, which are derived from its
mempool and tip after each call instead of coming over ZMQ, so that a story need not wait for them.
"""

import asyncio
import json
from typing import NamedTuple

import pytest
from ledgers import sat

from lnsim.chain.chain import RegtestChain
from lnsim.chain.keys import address_of
from lnsim.chain.model import ChainUtxo
from node.backend.chain.bitcoind.client import BitcoindClient
from node.backend.chain.bitcoind.rpc import BitcoindRpc
from node.bitcoin.block import ChainTransaction, parse_transaction

ON_BOTH_CHAINS = pytest.mark.parametrize("chain", ["embedded", "core"], indirect=True, scope="module")
BROADCASTS = (b"sendrawtransaction", b"submitpackage", b"sendtoaddress")


class Entry(NamedTuple):
    tx: ChainTransaction
    fee_sat: int


class Hints(asyncio.Queue):
    next = asyncio.Queue.get

    def close(self):
        """Nobody reads it any more."""


class CoreMempool:
    """A copy, oldest first, that `refresh` keeps current."""

    def __init__(self, ledger):
        self._ledger = ledger
        self._min_sat_per_kvb = 0
        self.entries, self.spenders = {}, {}

    def __iter__(self):
        return iter(self.entries.values())

    def __contains__(self, txid):
        return txid in self.entries

    def refresh(self):
        """Returns the transactions that are new."""
        listed = {bytes.fromhex(name)[::-1]: e for name, e in self._ledger.rpc("getrawmempool", True).items()}
        new = []
        for txid in sorted(listed.keys() - self.entries.keys(), key=lambda t: listed[t]["ancestorcount"]):
            raw = bytes.fromhex(self._ledger.rpc("getrawtransaction", txid[::-1].hex()))
            self.entries[txid] = Entry(parse_transaction(raw), sat(listed[txid]["fees"]["base"]))
            new.append(raw)
        self.entries = {txid: entry for txid, entry in self.entries.items() if txid in listed}
        self.spenders = {i.outpoint: txid for txid, entry in self.entries.items() for i in entry.tx.inputs}
        return new

    def remove(self, txid):
        if txid in self.entries:
            self._ledger.evict(txid[::-1].hex())
            self.refresh()

    @property
    def min_sat_per_kvb(self):
        return self._min_sat_per_kvb

    @min_sat_per_kvb.setter
    def min_sat_per_kvb(self, wanted):
        self._min_sat_per_kvb = wanted
        self._ledger.fill_mempool(wanted // 1_000)
        self.refresh()


class CoreChain:
    fee_estimate = RegtestChain.fee_estimate

    def __init__(self, ledger):
        self._ledger = ledger
        self.height = ledger.height
        self.mempool = CoreMempool(ledger)
        self.fee_estimates = {}
        self.listeners = []

    def mine(self, script, count=1, raws=None):
        if raws is not None:
            self._ledger.rpc("generateblock", address_of(script), [raw.hex() for raw in raws])
        self._ledger.rpc("generatetoaddress", count - (raws is not None), address_of(script))
        self.height = self._ledger.rpc("getblockcount")
        self.tell([*self.mempool.refresh(), None])

    def coin(self, outpoint):
        found = self._ledger.rpc("gettxout", outpoint[0][::-1].hex(), outpoint[1])
        return found and ChainUtxo(sat(found["value"]), bytes.fromhex(found["scriptPubKey"]["hex"]), None)

    def tell(self, hints):
        for hint in hints:
            for listener in self.listeners:
                listener.put_nowait(hint)


class CoreNode:
    """Everybody uses the miner's wallet, as on the embedded chain."""

    def __init__(self, ledger):
        self._ledger, self.close = ledger, ledger.end
        ledger.fund_fillers()
        ledger.mine(20)
        self.chain = CoreChain(ledger)
        self._script = bytes.fromhex(
            ledger.rpc("validateaddress", ledger.rpc("getnewaddress"))["scriptPubKey"]
        )

    def mine(self, count=1):
        self.chain.mine(self._script, count)

    def hints(self):
        self.chain.listeners.append(Hints())
        return self.chain.listeners[-1]

    def client(self, wallet=None):
        return BitcoindClient(BitcoindRpc(self, lambda: ("", ""), wallet=wallet))

    async def post(self, path, body, headers, timeout_s):
        return self.exchange(path.partition("/wallet/")[2], body)

    def exchange(self, wallet, body):
        if b'"estimatesmartfee"' in body:
            asked = json.loads(body)
            result = {"feerate": self.chain.fee_estimate(asked["params"][0]) / 1e8}
            return 200, json.dumps({"id": asked["id"], "result": result}).encode()
        reply = self._ledger.exchange(wallet or self._ledger.miner, body)
        if any(method in body for method in BROADCASTS):
            self.chain.tell(self.chain.mempool.refresh())
        return reply
