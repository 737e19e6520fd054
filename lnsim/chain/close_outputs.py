"""Scans blocks for force closes: how each HTLC output was spent, and how much is still unswept."""

import re
from collections.abc import Iterable, Iterator, Mapping

from msgspec import Struct
from msgspec.structs import replace

from node.bitcoin.block import ChainTransaction
from node.bitcoin.transaction import TxIn
from node.channel.onchain.spends import PREIMAGE_SIZE

COMMITMENT_SEQUENCE, COMMITMENT_LOCKTIME = 0x80, 0x20  # BOLT 3, commitment transaction: the upper bytes
P2WSH_SIZE = 34  # of an HTLC transaction the output that stays within the channel; its change is in a wallet
# BOLT 3, of both HTLC scripts: OP_HASH160 <RIPEMD160(payment_hash)> OP_EQUALVERIFY
HTLC_HASH = re.compile(rb"\xa9\x14(.{20})\x88", re.DOTALL)


class SpentHtlcOutput(Struct, frozen=True):
    """An HTLC output that was spent: by its recipient with the preimage, or else by its offerer."""

    channel_id: str  # the funding outpoint, as TXID:OUTPUT, until `with_channel_ids`
    payment_hash160: bytes  # ripemd160 of the payment hash
    sat: int
    with_preimage: bool


class ForceCloseOutputs(Struct, frozen=True):
    """The commitments, spent HTLC outputs and unswept amount of all force closes."""

    left_sat: tuple[int, ...] = ()  # output by output: anchors, and what is worth less than its claim
    taken: tuple[SpentHtlcOutput, ...] = ()
    commitments: frozenset[str] = frozenset()  # their txids

    def with_channel_ids(self, by_outpoint: Mapping[str, str]) -> "ForceCloseOutputs":
        """Name the channels by id. Only their nodes know which funding outpoint has which."""
        named = (
            replace(each, channel_id=by_outpoint.get(each.channel_id, each.channel_id)) for each in self.taken
        )
        return replace(self, taken=tuple(named))


class _UnsweptOutput(Struct, frozen=True):
    sat: int
    funding_outpoint: str = ""  # of a commitment's


def scan_force_closes(transactions: Iterable[ChainTransaction]) -> ForceCloseOutputs:
    """Scan these transactions, which are in chain order."""
    left: dict[tuple[bytes, int], _UnsweptOutput] = {}
    taken: list[SpentHtlcOutput] = []
    commitments: set[str] = set()
    for tx in transactions:
        spent = [(each, left.pop(each.outpoint)) for each in tx.inputs if each.outpoint in left]
        taken += _taken(spent)
        is_commitment = _is_commitment(tx)
        if not spent and not is_commitment:
            continue
        if is_commitment:
            commitments.add(tx.txid[::-1].hex())
        funding = f"{tx.inputs[0].txid[::-1].hex()}:{tx.inputs[0].vout}" if is_commitment else ""
        for index, output in enumerate(tx.outputs):
            if is_commitment or (len(output.script) == P2WSH_SIZE and output.script[0] == 0):
                left[tx.txid, index] = _UnsweptOutput(output.sat, funding)
    return ForceCloseOutputs(
        tuple(output.sat for output in left.values()), tuple(taken), frozenset(commitments)
    )


def _taken(spent: Iterable[tuple[TxIn, _UnsweptOutput]]) -> Iterator[SpentHtlcOutput]:
    """The HTLC spends among these inputs. Penalty spends are skipped, since they take the whole channel."""
    for each, output in spent:
        if not output.funding_outpoint or len(each.witness) < 2:
            continue
        *_, item, script = each.witness
        found = HTLC_HASH.search(script)
        if found is not None and len(item) in (0, PREIMAGE_SIZE):
            yield SpentHtlcOutput(output.funding_outpoint, found[1], output.sat, bool(item))


def _is_commitment(tx: ChainTransaction) -> bool:
    sequence = tx.inputs[0].sequence
    return len(tx.inputs) == 1 and (sequence >> 24, tx.locktime >> 24) == (
        COMMITMENT_SEQUENCE,
        COMMITMENT_LOCKTIME,
    )
