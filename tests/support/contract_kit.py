"""What the chain contract is written with: a wallet to call, coins that anyone can spend, and expected errors."""

import re
from contextlib import contextmanager
from itertools import count
from typing import NamedTuple

import pytest
from ledgers import ChainError, sat

from node.bitcoin.block import parse_transaction, serialize_transaction
from node.bitcoin.scripts import p2wsh
from node.bitcoin.transaction import REPLACEABLE_SEQUENCE, TxIn, TxOut

OP_TRUE = b"\x51"
ANYONES = p2wsh(OP_TRUE)
ELSEWHERE = p2wsh(b"\x00")
NO_SUCH_HASH = "11" * 32
_numbers = count()


class Utxo(NamedTuple):
    txid: str
    vout: int
    sat: int
    script: bytes

    @property
    def place(self):
        return {"txid": self.txid, "vout": self.vout}

    @property
    def outpoint(self):
        return bytes.fromhex(self.txid)[::-1], self.vout

    @property
    def prevtx(self):
        return self.place | {"scriptPubKey": self.script.hex(), "amount": btc(self.sat)}


class Tx:
    """Its outputs are `tx[0]`, `tx[1]`, ..."""

    def __init__(self, text):
        self.hex, self.raw = text, bytes.fromhex(text)
        self.parsed = parse_transaction(self.raw)
        self.txid, self.wtxid = self.parsed.txid[::-1].hex(), self.parsed.wtxid[::-1].hex()
        self.vsize = self.parsed.vsize
        self.outpoints = [i.outpoint for i in self.parsed.inputs]

    def __getitem__(self, vout):
        output = self.parsed.outputs[vout]
        return Utxo(self.txid, vout, output.sat, output.script)

    def paying(self, script):
        return [self[vout] for vout, output in enumerate(self.parsed.outputs) if output.script == script]


def btc(amount_sat):
    return f"{amount_sat / 1e8:.8f}"


def spend(*coins, fee=1_000, to=ANYONES, first=(), version=2, locktime=0, sequence=REPLACEABLE_SEQUENCE):
    """Outputs `first`, then the rest to `to`. Inputs of a wallet are left unsigned."""
    inputs = [TxIn(*c.outpoint, sequence, witness=(OP_TRUE,) * (c.script == ANYONES)) for c in coins]
    rest = TxOut(sum(c.sat for c in coins) - sum(o.sat for o in first) - fee, to)
    return Tx(serialize_transaction(version, inputs, [*first, rest], locktime).hex())


def send(ledger, tx):
    assert ledger.rpc("sendrawtransaction", tx.hex) == tx.txid
    return tx


def mempool(ledger):
    return set(ledger.rpc("getrawmempool"))


def pay(ledger, script, *amounts_sat):
    """From the miner's wallet, in the mempool."""
    bare = serialize_transaction(2, [], [TxOut(amount, script) for amount in amounts_sat], 0)
    funded = ledger.rpc("fundrawtransaction", bare.hex(), {"fee_rate": 20, "minconf": 1}, False)
    return send(ledger, Tx(ledger.rpc("signrawtransactionwithwallet", funded["hex"])["hex"])).paying(script)


def confirmed(ledger, *amounts_sat, script=ANYONES):
    coins = pay(ledger, script, *amounts_sat)
    ledger.mine()
    return coins


@contextmanager
def refused(code, pattern=""):
    with pytest.raises(ChainError) as caught:
        yield
    assert caught.value.code == code, caught.value
    assert re.search(pattern, caught.value.message), caught.value


class Wallet:
    """A new one; call it with a method and its parameters."""

    def __init__(self, ledger, *, load_on_startup=False):
        self.ledger, self.name = ledger, f"wallet{next(_numbers)}"
        ledger.create_wallet(self.name, load_on_startup=load_on_startup)

    def __call__(self, method, *params):
        return self.ledger.rpc(method, *params, wallet=self.name)

    def script(self):
        return bytes.fromhex(self("getaddressinfo", self("getnewaddress", "", "bech32"))["scriptPubKey"])

    def given(self, *amounts_sat):
        return confirmed(self.ledger, *amounts_sat, script=self.script())

    def sign(self, tx, *foreign):
        return Tx(self("signrawtransactionwithwallet", tx.hex, [coin.prevtx for coin in foreign])["hex"])

    def send(self, tx):
        return send(self.ledger, self.sign(tx))

    def fund(self, amount_sat, *coins, **options):
        """An unsigned transaction that pays so much elsewhere, and its fee."""
        inputs = [TxIn(*coin.outpoint, REPLACEABLE_SEQUENCE) for coin in coins]
        bare = serialize_transaction(2, inputs, [TxOut(amount_sat, ELSEWHERE)], 0)
        options = {"feeRate": btc(10_000), "change_type": "bech32"} | options
        funded = self("fundrawtransaction", bare.hex(), options, False)
        return Tx(funded["hex"]), sat(funded["fee"])

    def unspent(self, *params):
        return sorted(sat(coin["amount"]) for coin in self("listunspent", *(params or [0])))

    def locked(self):
        return {(bytes.fromhex(coin["txid"])[::-1], coin["vout"]) for coin in self("listlockunspent")}

    def balances(self):
        """Trusted and pending. After version 31 `trusted` includes what `nonmempool` takes off again."""
        mine = self("getbalances")["mine"]
        return sat(mine["trusted"]) + sat(mine.get("nonmempool", 0)), sat(mine["untrusted_pending"])
