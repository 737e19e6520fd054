"""PSBTs (BIP 174 and 370) as far as an external wallet needs them: outputs to fund, and the signed result."""

import base64
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import wallycore

from node.bitcoin.scripts import is_witness_program
from node.bitcoin.transaction import SIGHASH_ALL, TxIn, TxOut, compact_signature, parse
from node.errors import Invalid, MalformedMessage

MAGIC = b"psbt\xff"
TX_VERSION = 2
SCHNORR_WITH_SIGHASH_SIZE = 65  # without the byte, it signs all (BIP 341)
TAPSCRIPT_LEAF = 0xC0


def template(outputs: Sequence[TxOut]) -> str:
    """A PSBT in base64 with these outputs and no input."""
    tx = wallycore.tx_init(TX_VERSION, 0, 0, len(outputs))
    for output in outputs:
        wallycore.tx_add_raw_output(tx, output.sat, output.script, 0)
    return str(wallycore.psbt_to_base64(wallycore.psbt_from_tx(tx, 0, 0), 0))


def signed_transaction(text: str) -> bytes:
    """From a signed PSBT, finalized or not, or a raw transaction; in base64 or hex. Raises Invalid."""
    data = psbt_bytes(text)
    if not data.startswith(MAGIC):
        try:
            parse(data)
        except MalformedMessage as error:
            raise Invalid("psbt: is neither a PSBT nor a transaction; give one in base64 or hex") from error
        return data
    try:
        psbt = wallycore.psbt_from_bytes(data, 0)
    except ValueError as error:
        raise Invalid("psbt: is damaged or cut short; export it again") from error
    return finalized(psbt)


def finalized(psbt: Any) -> bytes:
    """Finalize libwally's PSBT in place, and return its transaction. Raises Invalid."""
    if not (count := wallycore.psbt_get_num_inputs(psbt)):
        raise Invalid("psbt: has no inputs; fund and sign it in the wallet")
    for index in range(count):
        with suppress(ValueError):
            wallycore.psbt_finalize_input(psbt, index, 0)
        if not wallycore.psbt_is_input_finalized(psbt, index):
            raise Invalid(f"psbt: input {index} is not fully signed; sign and finalize it in the wallet")
    try:
        return bytes(
            wallycore.tx_to_bytes(wallycore.psbt_extract(psbt, 0), wallycore.WALLY_TX_FLAG_USE_WITNESS)
        )
    except ValueError as error:
        raise Invalid(
            "psbt: yields no transaction; finalize it in the wallet, and give that in hex"
        ) from error


def psbt_bytes(text: str) -> bytes:
    """From base64 or hex. Raises Invalid."""
    return _decode_hex_or_base64("".join(text.split()))


def is_segwit(spend: TxIn) -> bool:
    """Whether the input's signature is outside the txid: native or nested segwit. Consensus refuses a witness elsewhere."""
    script_sig = spend.script_sig
    is_nested = (
        bool(script_sig) and script_sig[0] == len(script_sig) - 1 and is_witness_program(script_sig[1:])
    )
    return bool(spend.witness) and (not script_sig or is_nested)


def signs_all(spend: TxIn) -> bool:
    """Whether its signatures are SIGHASH_ALL. Any other stays valid in a transaction with another txid."""
    *items, last = spend.witness
    if not items:  # Taproot's key path
        items = [last]
    elif len(last) % 32 == 1 and last[0] & 0xFE == TAPSCRIPT_LEAF:  # a control block, after its script
        items.pop()
    signatures = (each for each in items if len(each) == SCHNORR_WITH_SIGHASH_SIZE or compact_signature(each))
    return all(each[-1] == SIGHASH_ALL for each in signatures)


def _decode_hex_or_base64(text: str) -> bytes:
    with suppress(ValueError):
        return bytes.fromhex(text)
    try:
        return base64.b64decode(text, validate=True)
    except ValueError as error:
        raise Invalid("psbt: is neither base64 nor hex") from error
