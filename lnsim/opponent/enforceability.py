"""The enforceability check: from its stored rows alone, the node could claim in time all that is due to it.

The opponent's own record of its commitments says what is due, and Bitcoin Core's engine whether a claim is valid.
"""

from collections.abc import Collection, Iterator, Sequence

from msgspec import Struct

from lnsim.chain.engine import verify_scripts
from lnsim.chain.model import ChainUtxo
from lnsim.opponent.chain import WatchedChain
from lnsim.opponent.check import (
    ANCHOR_SAT,
    CLOSE_AFTER_EXPIRY_BLOCKS,
    CLOSE_BEFORE_EXPIRY_BLOCKS,
    GRACE_AFTER_START_BLOCKS,
    MAX_PEER_LOSS_SAT,
    MIN_CLTV_DELTA,
)
from lnsim.opponent.commitments import Commitment
from lnsim.opponent.peer import OpponentPeer
from lnsim.opponent.plan import PENALTY_DELAY_BLOCKS
from lnsim.stages.world.checks.stored_channels import SignedClaim, StoredChannel, stored_channels
from node.backend.backend import Backend
from node.bitcoin.transaction import parse

MIN_VERIFIED_SAT = 10_000  # of a smaller output only the claim's heights are checked
REORG_SAFE_BLOCKS = 6  # until a close is this deep, any other commitment may take its place


class _Due(Struct, frozen=True):
    first_height: int  # the claim must be valid in this block
    lost_height: int | None = None  # and have a deadline before this one


def enforceability_errors(
    backend: Backend, chain: WatchedChain, peers: Sequence[OpponentPeer], paid: Collection[bytes]
) -> Iterator[str]:
    """`paid`: the hashes of the HTLCs that the node has irrevocably paid downstream."""
    stored = stored_channels(backend)
    for index, peer in enumerate(peers):
        held = [each for each in peer.commitments.values() if each.is_opponents and _may_confirm(chain, each)]
        channel = stored.get((peer.node_id, peer.channel.remote.revocation_basepoint))
        if channel is None:
            if any(each.node_balance_index is not None or each.htlcs for each in held):
                yield f"channel {index} has no open row, and its commitments can still confirm"
            continue
        for commitment in (each for each in held if each.funding not in chain.spenders):
            # the last secret may not have reached the node; it has if the node has signed two more
            is_revoked = commitment.number < max(held[-1].number - 1, channel.revoked_below)
            due = _due(commitment, chain.height + 1, paid, is_revoked=is_revoked)
            name = f"{'revoked ' * is_revoked}commitment {commitment.number} of channel {index}"
            errors = _claim_errors(commitment, due, channel.claims(commitment.raw, chain.height + 1))
            if error := next(errors, None):
                yield f"by its stored rows, the node {error} of {name}"
                break
        if held and held[-1].funding not in chain.spenders:
            for error in _close_errors(channel, peer, held[-1], chain.height, paid):
                yield f"by its stored rows, the node does not close channel {index} {error}"


def _may_confirm(chain: WatchedChain, commitment: Commitment) -> bool:
    if (spender := chain.spenders.get(commitment.funding)) is not None:
        return chain.height + 1 - chain.heights[spender] < REORG_SAFE_BLOCKS
    return chain.is_confirmed(commitment.funding[0]) or commitment.funding[0] in chain.mempool


def _due(
    commitment: Commitment, height: int, paid: Collection[bytes], *, is_revoked: bool
) -> dict[int, _Due]:
    """By output, if the commitment confirms at this height."""
    due = {}
    if is_revoked:
        penalty = _Due(height + 1, height + PENALTY_DELAY_BLOCKS)
        due = {index: penalty for index, output in enumerate(commitment.outputs) if output.sat > ANCHOR_SAT}
    for htlc in () if is_revoked else commitment.htlcs:
        index, expiry_height = htlc.spendable.outpoint[1], htlc.expiry_height
        if not htlc.is_to_node:
            due[index] = _Due(max(height, expiry_height) + 1, expiry_height + MIN_CLTV_DELTA)
        elif htlc.payment_hash in paid and htlc.spendable.sat >= MIN_VERIFIED_SAT:
            due[index] = _Due(height + 1, expiry_height)
    if commitment.node_balance_index is not None:
        due[commitment.node_balance_index] = _Due(height + 1)
    return due


def _claim_errors(
    commitment: Commitment, dues: dict[int, _Due], claims: dict[int, SignedClaim]
) -> Iterator[str]:
    for index, due in dues.items():
        output, claim = commitment.outputs[index], claims.get(index)
        if claim is None:
            yield f"does not claim {output.sat:,} sat"
        elif claim.from_height > due.first_height:
            yield f"waits until block {claim.from_height} to claim {output.sat:,} sat"
        elif due.lost_height and (claim.deadline_height or due.lost_height) >= due.lost_height:
            yield f"has no deadline before block {due.lost_height} for {output.sat:,} sat"
        elif output.sat >= MIN_VERIFIED_SAT:
            raw = claim.sign()
            is_final = parse(raw).locktime < due.first_height
            if not (is_final and all(verify_scripts(raw, [ChainUtxo(output.sat, output.script, None)]))):
                yield f"makes an invalid claim on {output.sat:,} sat"


def _close_errors(
    channel: StoredChannel, peer: OpponentPeer, latest: Commitment, height: int, paid: Collection[bytes]
) -> Iterator[str]:
    """If the node restarts now and the peer stays away, each HTLC above the limit must make it close in time."""
    own = next(each for each in peer.commitments.values() if not each.is_opponents)
    own = peer.commitments.get(channel.own_txid, own)
    answered = {htlc.payment_hash for htlc in peer.channel.received.values() if htlc.resolution}
    in_both = {htlc.payment_hash for htlc in own.htlcs} - answered
    for htlc in latest.htlcs:
        if htlc.spendable.sat <= MAX_PEER_LOSS_SAT or htlc.payment_hash not in in_both:
            continue
        if htlc.is_to_node != (htlc.payment_hash in paid):
            continue
        margin = -CLOSE_BEFORE_EXPIRY_BLOCKS if htlc.is_to_node else CLOSE_AFTER_EXPIRY_BLOCKS
        close_height = max(htlc.expiry_height + margin, height + GRACE_AFTER_START_BLOCKS)
        if not channel.is_closed_by(height, close_height):
            yield f"by block {close_height}, for {htlc.spendable.sat:,} sat that expire at {htlc.expiry_height}"
            return
