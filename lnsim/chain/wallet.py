"""A wallet of the embedded chain, modelled on Bitcoin Core's: tracks its UTXOs and signs for them."""

from collections.abc import Mapping
from contextlib import suppress

import wallycore as wally
from msgspec import Struct
from msgspec.structs import replace

from lnsim.chain.chain import RegtestChain
from lnsim.chain.consensus import is_coinbase
from lnsim.chain.history import EmbeddedWalletTransaction, WalletHistory
from lnsim.chain.keys import BECH32M, P2SH_SEGWIT, KeyOrigin, WalletKeys
from lnsim.chain.model import COINBASE_MATURITY, ChainUtxo, Outpoint, ValidationRejected
from node.bitcoin.block import ChainTransaction, parse_transaction, serialize_transaction
from node.bitcoin.transaction import TxIn
from node.errors import Refused

FORGET_DEPTH = 100  # a spend this deep is never undone here


class EmbeddedWalletUtxo(Struct, frozen=True):
    outpoint: Outpoint
    coin: ChainUtxo
    confirmations: int
    trusted: bool  # confirmed, or made by ourselves

    @property
    def mature(self) -> bool:
        return not self.coin.coinbase or self.confirmations > COINBASE_MATURITY


class EmbeddedWallet:
    """One named wallet. `WalletRegistry` passes it the chain's events."""

    def __init__(self, name: str, chain: RegtestChain, seed: bytes) -> None:
        self.name = name
        self.chain = chain
        self.keys = WalletKeys(seed)
        self.history = WalletHistory(chain)
        self.transactions = self.history.transactions
        self.locked: set[Outpoint] = set()
        self.persistent_locks: set[Outpoint] = set()  # those of `locked` that outlast a restart
        self.private_keys_enabled = True
        self.has_keys = True  # a blank wallet stays blank: nothing can be imported here
        self.passphrase: str | None = None
        self.unlocked_until_s = 0
        self._coins: dict[Outpoint, ChainUtxo] = {}

    @property
    def needs_passphrase(self) -> bool:
        return self.passphrase is not None and self.chain.now() >= self.unlocked_until_s

    def owns(self, script: bytes) -> bool:
        return script in self.keys.places

    def own_output(self, outpoint: Outpoint) -> ChainUtxo | None:
        """An output that pays us, spent or not."""
        txid, vout = outpoint
        known = self.transactions.get(txid)
        if known is None or vout >= len(known.tx.outputs) or not self.owns(known.tx.outputs[vout].script):
            return None
        return ChainUtxo(
            known.tx.outputs[vout].sat, known.tx.outputs[vout].script, None, is_coinbase(known.tx)
        )

    def see(self, tx: ChainTransaction) -> None:
        """Record a transaction from the mempool or a block, or one that we made."""
        if tx.txid in self.transactions:
            self.history.revive(tx.txid)  # its inputs are unlocked the first time only
            return
        spent = {n: coin for n, i in enumerate(tx.inputs) if (coin := self.own_output(i.outpoint))}
        received = {
            (tx.txid, vout): ChainUtxo(output.sat, output.script, None, is_coinbase(tx))
            for vout, output in enumerate(tx.outputs)
            if self.owns(output.script)
        }
        if spent or received:
            self._coins |= received
            self.history.add(EmbeddedWalletTransaction(tx, int(self.chain.now()), spent))
            self.unlock({i.outpoint for i in tx.inputs})

    def unlock(self, outpoints: set[Outpoint]) -> None:
        self.persistent_locks -= outpoints
        self.locked -= outpoints

    def close(self) -> None:
        """Lose what Core keeps in memory only."""
        self.locked &= self.persistent_locks
        self.unlocked_until_s = 0

    def resubmit(self) -> None:
        """Offer the mempool each unconfirmed transaction again, one by one, as Core does when it loads a wallet."""
        for txid, known in list(self.transactions.items()):
            if self.history.depth(txid) == 0 and self.history.is_live(txid):
                with suppress(ValidationRejected):
                    self.chain.submit(known.tx.raw)

    def forget(self, tx: ChainTransaction) -> None:
        """Drop the coins that a deeply confirmed transaction spent."""
        for i in tx.inputs:
            self._coins.pop(i.outpoint, None)

    def coins(self) -> list[EmbeddedWalletUtxo]:
        """Every coin that the wallet takes for unspent, locked and immature ones included."""
        found, chain = [], self.chain
        for outpoint in self._coins:
            coin = chain.gate.coin(outpoint)
            if coin is not None and not self.history.is_spent(outpoint):
                depth = 0 if coin.height is None else chain.height - coin.height + 1
                found.append(
                    EmbeddedWalletUtxo(outpoint, coin, depth, depth > 0 or self.is_trusted(outpoint[0]))
                )
        return found

    def spendable(self, min_depth: int = 0, *, include_unsafe: bool = False) -> list[EmbeddedWalletUtxo]:
        return [
            c
            for c in self.coins()
            if (c.trusted or include_unsafe)
            and c.mature
            and c.confirmations >= min_depth
            and c.outpoint not in self.locked
        ]

    def is_trusted(self, txid: bytes) -> bool:
        """Confirmed, or in the mempool and spending nothing but trusted coins of ours."""
        entry = self.chain.mempool.entries.get(txid)
        if entry is None:
            return txid in self.chain.ledger.index
        if not all(self.own_output(i.outpoint) for i in entry.tx.inputs):
            return False
        return all(self.is_trusted(parent) for parent in self.chain.mempool.parents(entry.tx))

    def sign(
        self, raw: bytes, known: Mapping[Outpoint, ChainUtxo], sighash: int = wally.WALLY_SIGHASH_ALL
    ) -> bytes:
        """Sign every input whose coin is ours; `known` adds coins that the chain has not seen. Raises Refused."""
        tx = parse_transaction(raw)
        try:
            parsed = wally.tx_from_bytes(raw, wally.WALLY_TX_FLAG_USE_WITNESS)
        except ValueError:
            raise Refused("not a transaction that can be signed") from None
        inputs = list(tx.inputs)
        coins = [known.get(i.outpoint) or self.chain.gate.coin(i.outpoint) for i in tx.inputs]
        for index, (i, coin) in enumerate(zip(tx.inputs, coins, strict=True)):
            place = self.keys.places.get(coin.script) if coin else None
            if place and place.kind == BECH32M:
                if all(coins):  # BIP 341 signs every output that is spent
                    digest = _taproot_digest(parsed, index, list(filter(None, coins)))
                    inputs[index] = replace(i, witness=(self.keys.sign(place, digest),))
            elif coin and place:
                inputs[index] = self._signed(i, index, parsed, coin, place, sighash)
        return serialize_transaction(tx.version, inputs, tx.outputs, tx.locktime)

    def _signed(
        self, i: TxIn, index: int, parsed: object, coin: ChainUtxo, place: KeyOrigin, sighash: int
    ) -> TxIn:
        program = self.keys.program(place) if place.kind == P2SH_SEGWIT else coin.script
        if place.kind == P2SH_SEGWIT:
            i = replace(i, script_sig=bytes([len(program)]) + program)
        code = b"\x76\xa9\x14" + program[2:] + b"\x88\xac"  # BIP 143: the script code of P2WPKH
        digest = wally.tx_get_btc_signature_hash(
            parsed, index, code, coin.sat, sighash, wally.WALLY_TX_FLAG_USE_WITNESS
        )
        signature = self.keys.sign(place, bytes(digest)) + bytes([sighash])
        return replace(i, witness=(signature, self.keys.public(place)))


def _taproot_digest(parsed: object, index: int, coins: list[ChainUtxo]) -> bytes:
    """For the key path, with SIGHASH_DEFAULT."""
    scripts = wally.map_init(len(coins), None)
    for position, coin in enumerate(coins):
        wally.map_add_integer(scripts, position, coin.script)
    amounts, no_separator = [coin.sat for coin in coins], wally.WALLY_NO_CODESEPARATOR
    return bytes(
        wally.tx_get_btc_taproot_signature_hash(
            parsed, index, scripts, amounts, None, 0, no_separator, None, 0, 0
        )
    )
