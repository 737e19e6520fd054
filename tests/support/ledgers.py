"""The embedded chain and a real bitcoind behind one interface, so that a test runs on both.

The node has a wallet of its own, apart from the miner's. Only `estimatesmartfee` is scripted: regtest has no estimates.
"""

import asyncio
import base64
import http.client
import json
import subprocess
import time

from ports import HOST, free_port
from waiting import block_until

from lnsim.chain.embedded import EmbeddedBitcoind
from node.backend.chain.bitcoind.client import BitcoindClient
from node.backend.chain.bitcoind.rpc import BitcoindRpc
from node.bitcoin.block import parse_transaction, serialize_transaction
from node.bitcoin.transaction import TxIn, TxOut

BLOCKS = 110
START_S = 120.0
MEMPOOL_EXPIRY_S = 336 * 3_600
PAY_TO_ANCHOR, ANCHOR_SAT = bytes.fromhex("51024e73"), 240  # the output that takes most memory for its size
FILLERS, FILLER_OUTPUTS, FILLER_SAT = 24, 7_000, 20_000_000  # more than the smallest mempool holds


def sat(btc) -> int:
    return round(btc * 100_000_000)


class ChainError(Exception):
    """An error reply to a call that the test made itself."""

    def __init__(self, method, error):
        super().__init__(f"{method}: {error}")
        self.code, self.message = error["code"], error["message"]


class Ledger:
    """`wallet` is the wallet that the next backend gets. `failing` maps RPC methods to the error code they return."""

    miner, wallet, sat_per_vbyte = "", "node", 1
    builtin = None  # a `wallets.Watcher`, where the node has the built-in wallet

    def __init__(self):
        self.chain = self  # the bench reads `chain.chain.height`
        self.refusals = []
        self.calls = []
        self.failing = {}

    def rpc(self, method, *params, wallet=None):
        body = json.dumps({"id": 0, "method": method, "params": params}).encode()
        reply = json.loads(self.exchange(self.miner if wallet is None else wallet, body)[1])
        if reply.get("error"):
            raise ChainError(method, reply["error"])
        return reply["result"]

    async def post(self, path, body, headers, timeout_s):
        """The node's HTTP client."""
        wallet, asked = path.partition("/wallet/")[2], json.loads(body)
        calls = asked if isinstance(asked, list) else [asked]
        self.calls += [call["method"] for call in calls]
        if any(self._scripted(call) for call in calls):
            replies = [
                self._scripted(call) or json.loads(self.exchange(wallet, json.dumps(call).encode())[1])
                for call in calls
            ]
            return 200, json.dumps(replies if calls is asked else replies[0]).encode()
        status, said = self.exchange(wallet, body)
        if calls is not asked and (error := json.loads(said).get("error")):
            self.refusals.append(f"{asked['method']}: {error['message'][:100]}")
        return status, said

    def _scripted(self, call):
        if code := self.failing.get(call["method"]):
            return {"id": call["id"], "result": None, "error": {"code": code, "message": "injected"}}
        if call["method"] == "estimatesmartfee":
            return {"id": call["id"], "result": {"feerate": round(self.sat_per_vbyte / 100_000, 8)}}
        return None

    def client(self, _=""):
        return self.client_of(self.wallet)

    def client_of(self, wallet):
        return BitcoindClient(BitcoindRpc(self, lambda: ("", ""), wallet=wallet))

    def create_wallet(self, name, *, load_on_startup=True):
        self.rpc("createwallet", name, False, False, "", False, True, load_on_startup)

    def mine(self, count=1):
        self.rpc("generatetoaddress", count, self.rpc("getnewaddress"))
        self.moved()

    def mine_only(self, *txs):
        """One block with these transactions and none of the mempool's."""
        self.rpc("generateblock", self.rpc("getnewaddress"), [tx.hex() for tx in txs])
        self.moved()

    def moved(self):
        self.height = self.rpc("getblockcount")

    def address(self):
        """A new one of the node's wallet."""
        if self.builtin:
            return self.builtin.address()
        return self.rpc("getnewaddress", "", "bech32", wallet=self.wallet)

    def give(self, *amounts_sat):
        """One confirmed UTXO of the node's wallet for each amount."""
        for amount in amounts_sat:
            self.rpc("sendtoaddress", self.address(), amount / 1e8)
        self.mine()

    def balance(self, wallet=None):
        if self.builtin and wallet is None:
            return self.builtin.sat_on(self)
        mine = self.rpc("getbalances", wallet=wallet or self.wallet)["mine"]
        return sat(mine["trusted"]) + sat(mine["untrusted_pending"]) + sat(mine.get("nonmempool", 0))

    def mempool_fees(self):
        return [sat(self.rpc("getmempoolentry", name)["fees"]["base"]) for name in self.rpc("getrawmempool")]


class EmbeddedLedger(Ledger):
    version = None
    disablewallet = False

    def __init__(self):
        super().__init__()
        self.node = EmbeddedBitcoind(lambda: 1_760_000_000.0, blocks=BLOCKS)
        self.node.txindex = False
        self.hints, self.end = self.node.hints, self.node.close
        self.create_wallet(self.wallet)
        self.moved()

    def restart(self, *options):
        """With those of bitcoind's options that the embedded chain has."""
        known = {"-persistmempool=0", "-walletbroadcast=0", "-disablewallet", "-blockfilterindex"}
        assert set(options) <= known, options
        self.disablewallet = "-disablewallet" in options
        self.node.blockfilterindex = "-blockfilterindex" in options
        self.node.restart(
            keep_mempool="-persistmempool=0" not in options,
            wallet_broadcast="-walletbroadcast=0" not in options,
        )

    def evict(self, txid):
        """It leaves the mempool with its descendants, and without a conflict."""
        mempool = self.node.chain.mempool
        for each in mempool.with_descendants([bytes.fromhex(txid)[::-1]]):
            mempool.remove(each)

    def fill_mempool(self, sat_per_vbyte):
        """Raises its minimum fee to about this; 0 ends that."""
        self.node.chain.mempool.min_sat_per_kvb = 1_000 * sat_per_vbyte

    def exchange(self, wallet, body):
        return self.node.exchange(wallet, body, disablewallet=self.disablewallet)


class CoreLedger(Ledger):
    """On regtest and loopback, with mainnet's relay policy. It serves as its own block notifications."""

    miner = "miner"

    def __init__(self, program, directory, *options):
        super().__init__()
        directory.mkdir()
        self._notices = asyncio.Queue()
        self._port = free_port()
        self._command = [
            *(program, "-regtest", f"-datadir={directory}", "-connect=0", "-dnsseed=0", "-listen=0"),
            *(f"-rpcbind={HOST}", f"-rpcallowip={HOST}", f"-rpcport={self._port}", "-rpcuser=u"),
            *("-rpcpassword=p", "-fallbackfee=0.0001", "-keypool=20", "-unsafesqlitesync"),
            *("-acceptnonstdtxn=0", "-printtoconsole=0", "-maxmempool=5", *options),
        ]
        self._filler_coins = []
        self._start()
        self.version = self.rpc("getnetworkinfo")["version"] // 10_000
        for name in (self.miner, self.wallet):
            self.create_wallet(name)
        self.mine(BLOCKS)

    def _start(self, *options):
        self._process = subprocess.Popen([*self._command, *options])
        block_until(lambda: self._answers() or self._process.poll() is not None, START_S, "bitcoind answers")
        assert self._process.poll() is None, "bitcoind ended"

    def _answers(self):
        try:
            return self.rpc("getmempoolinfo")["loaded"]
        except (OSError, ChainError):
            return False

    def restart(self, *options):
        self.rpc("savemempool")  # it would not, had it been started with -persistmempool=0
        self.end()
        self._start(*options)

    def evict(self, txid):
        """Core has no call for it: all transactions expire, and the others are sent again."""
        gone = {txid, *self.rpc("getmempooldescendants", txid)}
        entries = self.rpc("getrawmempool", True)
        parents_first = sorted(entries.keys() - gone, key=lambda name: entries[name]["ancestorcount"])
        kept = [self.rpc("getrawtransaction", name) for name in parents_first]
        trigger = self.rpc("getrawtransaction", txid)  # any package makes it look for expired ones
        self.rpc("setmocktime", int(time.time()) + MEMPOOL_EXPIRY_S + 60)
        self.rpc("submitpackage", [trigger])
        self.rpc("setmocktime", 0)
        for raw in kept:
            self.rpc("sendrawtransaction", raw)
        self.rpc("syncwithvalidationinterfacequeue")

    def fund_fillers(self):
        """Takes a block."""
        outputs = [TxOut(FILLER_SAT, PAY_TO_ANCHOR)] * FILLERS
        options = {"changePosition": FILLERS, "minconf": 1}
        funded = self.rpc(
            "fundrawtransaction", serialize_transaction(2, [], outputs, 0).hex(), options, False
        )
        raw = bytes.fromhex(self.rpc("signrawtransactionwithwallet", funded["hex"])["hex"])
        self.mine_only(raw)
        self._filler_coins = [TxIn(parse_transaction(raw).txid, vout) for vout in range(FILLERS)]

    def fill_mempool(self, sat_per_vbyte):
        if not sat_per_vbyte:
            self.restart("-persistmempool=0")
            return
        if not self._filler_coins:
            self.fund_fillers()
        outputs = [TxOut(ANCHOR_SAT, PAY_TO_ANCHOR)] * FILLER_OUTPUTS
        for coin in self._filler_coins:
            vsize = len(serialize_transaction(2, [coin], [*outputs, outputs[0]], 0))
            rest = TxOut(FILLER_SAT - FILLER_OUTPUTS * ANCHOR_SAT - vsize * sat_per_vbyte, PAY_TO_ANCHOR)
            try:
                self.rpc("sendrawtransaction", serialize_transaction(2, [coin], [*outputs, rest], 0).hex())
            except ChainError as error:
                if "mempool" not in error.message:  # full, or its minimum fee not met
                    raise
                return
        raise AssertionError("the mempool takes them all")

    def exchange(self, wallet, body):
        line = http.client.HTTPConnection(HOST, self._port, timeout=START_S)
        path = "/" if wallet is None else f"/wallet/{wallet}"
        try:
            line.request("POST", path, body, {"Authorization": b"Basic " + base64.b64encode(b"u:p")})
            reply = line.getresponse()
            return reply.status, reply.read()
        finally:
            line.close()

    def moved(self):
        super().moved()
        self._notices.put_nowait(None)

    def hints(self):
        return self

    async def next(self):
        return await self._notices.get()

    def close(self):
        """Ends the notifications, not bitcoind."""

    def end(self):
        self._process.terminate()
        self._process.wait()
