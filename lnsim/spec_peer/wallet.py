"""The peer's on-chain wallet, and its view of the chain."""

from msgspec import Struct

from lnsim.chain.embedded import EmbeddedBitcoind
from lnsim.chain.rpc.protocol import call
from lnsim.stages.world.chain import MINER
from node.bitcoin.addresses import address_of
from node.bitcoin.scripts import p2wpkh
from node.bitcoin.transaction import (
    REPLACEABLE_SEQUENCE,
    Transaction,
    TxIn,
    TxOut,
    parse,
    script_signature,
    sighash,
    txid_of,
    with_witness,
)
from node.crypto.hashes import hash160
from node.crypto.keys import public_key, sign

UTXOS, UTXO_SAT = 60, 30_000_000  # each is larger than any channel at its opening
DEPOSIT_BTC, FEE_SAT = 19, 20_000


class Utxo(Struct, frozen=True):
    prevtx: bytes
    vout: int

    @property
    def sat(self) -> int:
        return parse(self.prevtx).outputs[self.vout].sat


class PeerWallet:
    """P2WPKH outputs of one key. They are confirmed with the next block, and none is handed out twice."""

    def __init__(self, bitcoind: EmbeddedBitcoind, secret: bytes) -> None:
        self.script = p2wpkh(public_key(secret))
        self._secret = secret
        self._chain = bitcoind.chain
        miner, address = bitcoind.session(MINER), address_of(self.script, "regtest")
        deposit_txid = call(miner, "sendtoaddress", [address, DEPOSIT_BTC])
        deposit = bytes.fromhex(str(call(miner, "getrawtransaction", [deposit_txid])))
        vout = [output.script for output in parse(deposit).outputs].index(self.script)
        split = self.spend(Utxo(deposit, vout), *[TxOut(UTXO_SAT, self.script)] * UTXOS)
        self.broadcast(split)
        self._utxos = [Utxo(split, vout) for vout in range(UTXOS)]

    @property
    def height(self) -> int:
        return self._chain.height

    def depth(self, txid: bytes) -> int:
        _, block = self._chain.transaction(txid) or (None, None)
        return 0 if block is None else self.height - block.height + 1

    def take(self) -> Utxo:
        return self._utxos.pop()

    def spend(self, utxo: Utxo, *outputs: TxOut) -> bytes:
        """A signed transaction with these outputs, and then the change."""
        change = TxOut(utxo.sat - sum(output.sat for output in outputs) - FEE_SAT, self.script)
        txin = TxIn(txid_of(utxo.prevtx), utxo.vout, REPLACEABLE_SEQUENCE)
        tx = Transaction(2, (txin,), (*outputs, change), 0).serialize()
        return with_witness(tx, 0, self.witness(tx, 0, utxo.sat))

    def witness(self, tx: bytes, index: int, sat: int) -> tuple[bytes, bytes]:
        key = public_key(self._secret)
        script_code = b"\x76\xa9\x14" + hash160(key) + b"\x88\xac"  # BIP 143
        return script_signature(sign(self._secret, sighash(tx, index, script_code, sat))), key

    def broadcast(self, tx: bytes) -> None:
        self._chain.submit(tx)
