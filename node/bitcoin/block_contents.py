"""Checks a block's merkle root and witness commitment, and derives its mean feerate from the coinbase."""

from collections.abc import Sequence

from node.bitcoin.block import Block
from node.crypto.hashes import hash256
from node.errors import MalformedMessage

COMMITMENT_TAG = bytes.fromhex("6a24aa21a9ed")  # BIP 141
FIRST_SUBSIDY_SAT = 5_000_000_000


def merkle_root(hashes: Sequence[bytes]) -> bytes:
    level = list(hashes)
    while len(level) > 1:
        if len(level) % 2:
            level.append(level[-1])
        level = [hash256(level[i] + level[i + 1]) for i in range(0, len(level), 2)]
    return level[0]


def check_block(block: Block, block_hash: bytes) -> None:
    """Raises MalformedMessage where a transaction or a witness was added, dropped or changed."""
    if block.hash != block_hash:
        raise MalformedMessage("its header has another hash")
    txs = block.transactions
    txids = [tx.txid for tx in txs]
    # repeating the last transactions leaves the root as it is (CVE-2012-2459)
    if not txs or len(set(txids)) < len(txids) or merkle_root(txids) != block.header[36:68]:
        raise MalformedMessage("its transactions do not match its merkle root")
    coinbase = txs[0]
    if [each.txid for each in coinbase.inputs] != [
        bytes(32)
    ]:  # else inner hashes could pass for transactions
        raise MalformedMessage("it has no coinbase")
    scripts = (output.script for output in coinbase.outputs)
    commitments = [each[6:38] for each in scripts if each.startswith(COMMITMENT_TAG) and len(each) >= 38]
    if commitments:  # a witness that is left out may hold a preimage
        root = merkle_root([bytes(32), *(tx.wtxid for tx in txs[1:])])
        is_whole = hash256(root + (b"".join(coinbase.inputs[0].witness) or bytes(32))) == commitments[-1]
    else:
        is_whole = all(tx.wtxid == tx.txid for tx in txs)
    if not is_whole:
        raise MalformedMessage("its witnesses do not match their commitment")


def mean_feerate_per_kw(block: Block, halvings: int) -> int | None:
    """The mean feerate of the block, derived from its coinbase. None for an empty block."""
    coinbase, *others = block.transactions
    fees_sat = sum(output.sat for output in coinbase.outputs) - (FIRST_SUBSIDY_SAT >> halvings)
    return max(0, fees_sat) * 1_000 // sum(tx.weight for tx in others) if others else None
