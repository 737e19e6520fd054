"""Finds the funds that we lost to the peer in a force close, from the spending witness (BOLT 3)."""

from node.bitcoin.scripts import OP_IF
from node.bitcoin.transaction import parse
from node.channel.events import OutputSpent
from node.channel.model import SAT, Channel, FulfillResolution, FundingSpend
from node.channel.onchain.claims import PENALTY
from node.crypto.hashes import ripemd160

TIMEOUT = b""  # before the script: no preimage
# The number of witness items when the peer times out an HTLC that it offered: directly on our commitment, or
# on its own with an HTLC-timeout transaction, which has two signatures.
ITEMS_OF_TIMEOUT = {"local": 3, "remote": 5, "remote_next": 5}


def lost_sat(ch: Channel, event: OutputSpent) -> int:
    """The amount that this spend took from us; 0 if the output was not ours or we swept it."""
    spent = ch.spent
    if spent is None or not event.height:
        return 0
    outpoint, sat = _output(spent, event)
    witness = next((each.witness for each in parse(event.tx).inputs if each.outpoint == outpoint), ())
    if len(witness) < 3:
        return 0
    *_, branch, script = witness
    if script[:1] == OP_IF:  # a delayed output: our penalty came too late, or we were penalized
        is_revoked = spent.kind == "revoked"
        return sat if branch == (TIMEOUT if is_revoked else PENALTY) else 0
    if branch == TIMEOUT and len(witness) == ITEMS_OF_TIMEOUT.get(spent.kind):
        ours = (h for h in ch.received.values() if isinstance(h.resolution, FulfillResolution))
        is_ours = any(h.amount_msat // SAT == sat and ripemd160(h.payment_hash) in script for h in ours)
        return sat if is_ours else 0
    return 0


def _output(spent: FundingSpend, event: OutputSpent) -> tuple[tuple[bytes, int], int]:
    if not event.is_second:
        return (spent.txid, event.output_index), parse(spent.tx).outputs[event.output_index].sat
    for each in spent.second:
        if each.from_output == event.output_index:
            return (each.txid, each.output_index), each.sat
    return (b"", 0), 0
