"""Reads and edits a PSBT (BIP 174 and 370) on libwally, keeping the fields that it does not touch."""

from collections.abc import Sequence
from typing import Any, NamedTuple

import wallycore as wally

from node.bitcoin.psbt import finalized
from node.bitcoin.scripts import OP_1, PUSH_32
from node.bitcoin.transaction import SIGHASH_ALL, Transaction, TxIn, TxOut
from node.errors import Invalid

SIGHASH_DEFAULT = 0


class KeyOrigin(NamedTuple):
    """A public key, before any Taproot tweak, and its BIP 32 derivation."""

    key: bytes
    fingerprint: bytes
    path: str


class Psbt:
    """Mutable. It is held and serialized as version 0."""

    def __init__(self, data: bytes, field: str = "psbt") -> None:
        """Raises Invalid, naming `field`."""
        try:
            self._psbt = wally.psbt_from_bytes(data, 0)
            wally.psbt_set_version(self._psbt, 0, 0)
        except ValueError as error:
            raise Invalid(f"{field}: is no PSBT, or is damaged; export it again") from error

    @classmethod
    def of(cls, tx: Transaction) -> "Psbt":
        """Of an unsigned transaction, which may lack inputs or outputs. Raises ValueError."""
        empty = wally.psbt_from_tx(wally.tx_init(tx.version, tx.locktime, 0, 0), 0, 0)
        psbt = cls(bytes(wally.psbt_to_bytes(empty, 0)))
        for spend in tx.inputs:
            psbt.add_input(spend)
        for output in tx.outputs:
            psbt.add_output(output)
        return psbt

    def serialize(self) -> bytes:
        return bytes(wally.psbt_to_bytes(self._psbt, 0))

    @property
    def tx(self) -> Transaction:
        """The unsigned transaction."""
        tx = wally.psbt_get_global_tx(self._psbt)
        inputs = tuple(
            TxIn(
                bytes(wally.tx_get_input_txhash(tx, n)),
                wally.tx_get_input_index(tx, n),
                wally.tx_get_input_sequence(tx, n),
            )
            for n in range(wally.tx_get_num_inputs(tx))
        )
        outputs = tuple(
            TxOut(wally.tx_get_output_satoshi(tx, n), bytes(wally.tx_get_output_script(tx, n) or b""))
            for n in range(wally.tx_get_num_outputs(tx))
        )
        return Transaction(wally.tx_get_version(tx), inputs, outputs, wally.tx_get_locktime(tx))

    def utxo(self, index: int) -> TxOut | None:
        """The output that an input spends, as the PSBT claims."""
        output: Any = wally.psbt_get_input_best_utxo(self._psbt, index)
        if output is None:
            return None
        return TxOut(wally.tx_output_get_satoshi(output), bytes(wally.tx_output_get_script(output) or b""))

    def is_final(self, index: int) -> bool:
        return bool(wally.psbt_is_input_finalized(self._psbt, index))

    def asks_sighash_all(self, index: int) -> bool:
        return wally.psbt_get_input_sighash(self._psbt, index) in (SIGHASH_DEFAULT, SIGHASH_ALL)

    def add_input(self, spend: TxIn) -> None:
        """Append an input, without its signature."""
        added = wally.tx_input_init(spend.txid, spend.vout, spend.sequence, None, None)
        wally.psbt_add_tx_input_at(self._psbt, wally.psbt_get_num_inputs(self._psbt), 0, added)

    def add_output(self, output: TxOut, index: int | None = None) -> None:
        at = wally.psbt_get_num_outputs(self._psbt) if index is None else index
        wally.psbt_add_tx_output_at(self._psbt, at, 0, wally.tx_output_init(output.sat, output.script))

    def describe_input(self, index: int, utxo: TxOut, script_sig: bytes) -> None:
        """Add what a segwit input spends. A nested one's `script_sig` pushes its redeem script."""
        wally.psbt_set_input_witness_utxo(self._psbt, index, wally.tx_output_init(utxo.sat, utxo.script))
        if script_sig:
            wally.psbt_set_input_redeem_script(self._psbt, index, script_sig[1:])

    def add_previous_tx(self, index: int, tx: bytes) -> None:
        """A segwit v0 signature covers only its own input's amount, so other signers ask for this proof."""
        wally.psbt_set_input_utxo(self._psbt, index, wally.tx_from_bytes(tx, wally.WALLY_TX_FLAG_USE_WITNESS))

    def add_input_origin(self, index: int, script: bytes, origin: KeyOrigin) -> None:
        path, x_only = wally.bip32_path_from_str(origin.path, 0, 0, 0), origin.key[-32:]
        if is_taproot(script):
            wally.psbt_set_input_taproot_internal_key(self._psbt, index, x_only)
            wally.psbt_add_input_taproot_keypath(self._psbt, index, 0, x_only, None, origin.fingerprint, path)
        if origin.key != x_only:  # LND has it for Taproot too
            wally.psbt_add_input_keypath(self._psbt, index, origin.key, origin.fingerprint, path)

    def add_change_origin(self, index: int, script: bytes, origin: KeyOrigin) -> None:
        path, x_only = wally.bip32_path_from_str(origin.path, 0, 0, 0), origin.key[-32:]
        if is_taproot(script):
            wally.psbt_set_output_taproot_internal_key(self._psbt, index, x_only)
            wally.psbt_add_output_taproot_keypath(
                self._psbt, index, 0, x_only, None, origin.fingerprint, path
            )
        else:
            wally.psbt_add_output_keypath(self._psbt, index, origin.key, origin.fingerprint, path)

    def add_signature(self, index: int, witness: Sequence[bytes]) -> None:
        """From the witness of a P2WPKH or a Taproot key path spend."""
        if len(witness) == 1:
            wally.psbt_set_input_taproot_signature(self._psbt, index, witness[0])
        else:
            wally.psbt_add_input_signature(self._psbt, index, witness[1], witness[0])

    def finalize(self) -> bytes:
        """Finalize every input, and return the signed transaction. Raises Invalid."""
        return finalized(self._psbt)


def is_taproot(script: bytes) -> bool:
    return script.startswith(OP_1 + PUSH_32)
