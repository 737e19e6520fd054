"""Builds and signs the transaction for a coin selection."""

from collections.abc import Callable, Mapping, Sequence

import wallycore as wally
from msgspec.structs import replace

from node.bitcoin.block import serialize_transaction
from node.bitcoin.sighashes import Sighashes
from node.bitcoin.transaction import REPLACEABLE_SEQUENCE, TxIn, TxOut, parse, script_signature
from node.crypto.keys import sign as sign_ecdsa
from node.errors import Refused
from node.wallet.addresses import AddressPool
from node.wallet.selection import CoinSelection
from node.wallet.tracker import Outpoint

VERSION = 2
BACKDATED_ONE_IN, MAX_BACKDATED_BLOCKS = 10, 100

Draw = Callable[[int], int]  # a random number below its argument


def locktime_for(height: int, draw: Draw) -> int:
    """An anti-fee-sniping locktime, chosen as Bitcoin Core does."""
    return height if draw(BACKDATED_ONE_IN) else max(0, height - draw(MAX_BACKDATED_BLOCKS))


def unsigned(plan: CoinSelection, change_scripts: Sequence[bytes], locktime: int, draw: Draw) -> bytes:
    """The unsigned transaction. It signals RBF, and its change is at random positions."""
    outputs = list(plan.outputs)
    for sat, script in zip(plan.change_sat, change_scripts, strict=True):
        outputs.insert(draw(len(outputs) + 1), TxOut(sat, script))
    inputs = [TxIn(*each.outpoint, REPLACEABLE_SEQUENCE) for each in plan.inputs]
    return serialize_transaction(VERSION, inputs, outputs, locktime)


def sign(addresses: AddressPool, raw: bytes, previous: Mapping[Outpoint, TxOut]) -> bytes:
    """Sign each input whose `previous` output is ours, and leave the others. Raises Refused."""
    tx, keys = parse(raw), addresses.keys
    spent = [previous.get(each.outpoint) for each in tx.inputs]
    sighashes = Sighashes(raw, spent)
    inputs = list(tx.inputs)
    for n, output in enumerate(spent):
        if output is None or (path := addresses.paths.get(output.script)) is None:
            continue
        if path.address_type == "bech32":
            signed = sighashes.p2wpkh(n, output.script)
            witness: tuple[bytes, ...] = (
                script_signature(sign_ecdsa(keys.secret(path), signed)),
                keys.point(path),
            )
        elif None in spent:
            raise Refused("a Taproot input cannot be signed without the outputs that all other inputs spend")
        else:
            signed = sighashes.p2tr(n)
            witness = (bytes(wally.ec_sig_from_bytes(keys.secret(path), signed, wally.EC_FLAG_SCHNORR)),)
        inputs[n] = replace(inputs[n], witness=witness)
    return serialize_transaction(tx.version, inputs, tx.outputs, tx.locktime)
