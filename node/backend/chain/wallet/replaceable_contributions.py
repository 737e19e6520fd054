"""Which signed splices and dual-funded opens we may double-spend, for a fee bump or to get our inputs back."""

from collections.abc import Sequence

from msgspec import Struct

from node.backend.chain.bitcoind.chain_client import Outpoint
from node.backend.channels.channels import ChannelRegistry
from node.channel import fundings
from node.channel.interactive.model import SharedTransaction
from node.channel.model import ENDED
from node.feebump.fee_inputs import CandidateUtxo


class ReplaceableContribution(Struct, frozen=True):
    txid: bytes
    inputs: tuple[CandidateUtxo, ...]  # the wallet's
    change: tuple[Outpoint, ...]
    is_unwanted: bool  # a splice of a channel that is being force-closed


def is_relied_on(tx: SharedTransaction, channels: ChannelRegistry) -> bool:
    """Whether the channel's balances exist only if it confirms, or may come to."""
    if (record := channels.by_id.get(tx.parameters.channel_id)) is None:
        return False
    ch = record.channel
    if fundings.is_withdrawn(ch, tx.txid):
        return False
    if not ch.minimum_depth and (ch.phase not in ENDED or ch.is_stale):
        return True
    funding = fundings.at(ch, (tx.txid, tx.funding_index))
    if funding is None or funding.index > ch.splicing.index:
        return False
    # our commitments on the funding before a locked splice are revoked
    return bool(ch.splicing.index or (ch.local_commit is not None and ch.local_commit.number))


def replaceable(txs: Sequence[SharedTransaction], channels: ChannelRegistry) -> list[ReplaceableContribution]:
    """RBF attempts share inputs, so one that is relied on keeps its inputs from the others too."""
    kept = {each.outpoint for tx in txs if is_relied_on(tx, channels) for each in tx.local_inputs}
    found = []
    for tx in txs:
        txid, record = tx.txid, channels.by_id.get(tx.parameters.channel_id)
        inputs = tuple(
            CandidateUtxo(each.outpoint, each.spent.sat, each.spent.script)
            for each in tx.local_inputs
            if each.outpoint not in kept
        )
        change = tuple((txid, n) for n in range(len(tx.outputs)) if n != tx.funding_index)
        is_closing = record is None or record.channel.phase in ENDED
        if inputs:
            found.append(
                ReplaceableContribution(txid, inputs, change, is_closing and tx.shared_index is not None)
            )
    return found
