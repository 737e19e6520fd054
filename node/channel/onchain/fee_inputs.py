"""Coin selection for transactions that bring no fee of their own: HTLC transactions and CPFP children of anchor channels.

Where the wallet cannot reach the target feerate, the result is the highest feerate that it can reach.
"""

from collections.abc import Sequence

from msgspec import Struct

from node.bitcoin.fees import DUST_P2WPKH_SAT
from node.bitcoin.scripts import OP_0, OP_1, OP_DUP, OP_HASH160, PUSH_20, PUSH_32
from node.channel.onchain.claim_fees import INCREMENT_PER_KW, fee_sat

P2WPKH_INPUT_WEIGHT = 272
CHANGE_WEIGHT = 124  # a P2WPKH output
MAX_INPUTS = 20  # of the wallet in one transaction
MAX_CHANGE_OUTPUTS = 8
MIN_SPLIT_SAT = 25_000  # a smaller part of the change would pay for little more than its own input

# By length and first bytes of the script. P2SH is taken for nested P2WPKH, the only kind that Core's wallet makes itself.
_INPUT_WEIGHTS = {
    (22, OP_0 + PUSH_20): P2WPKH_INPUT_WEIGHT,
    (34, OP_1 + PUSH_32): 231,
    (23, OP_HASH160 + PUSH_20): 364,
    (25, OP_DUP + OP_HASH160): 593,
}


class Utxo(Struct, frozen=True):
    outpoint: tuple[bytes, int]
    sat: int
    script: bytes
    # of its transaction and that one's mempool ancestors; zero where it is confirmed
    ancestor_weight: int = 0
    ancestor_fee_sat: int = 0

    @property
    def weight(self) -> int:
        return _INPUT_WEIGHTS[len(self.script), self.script[:2]]


class Need(Struct, frozen=True, kw_only=True):
    """A transaction, or a commitment with its child, before the wallet has added anything."""

    weight: int
    feerate_per_kw: int
    max_fee_sat: int  # from the wallet
    paid_sat: int = 0  # by others towards the fee: the commitment's own fee, and the anchor
    replaced_fee_sat: int = 0  # of the transactions that it replaces: RBF asks for more, whatever the feerate
    needs_change: bool = False  # it has no other output
    change_outputs: int = 1  # more split a large UTXO, so that the next transactions have one each
    unconfirmed: tuple[Utxo, ...] = ()  # that it spends already: the funding output of a zero-conf channel


class Selection(Struct, frozen=True):
    inputs: tuple[Utxo, ...]
    change_sat: tuple[int, ...]
    weight: int  # with inputs and change
    feerate_per_kw: int  # that is reached, unconfirmed ancestors included

    @property
    def fee_sat(self) -> int:
        """What leaves the wallet."""
        return sum(each.sat for each in self.inputs) - sum(self.change_sat)


def is_usable(script: bytes) -> bool:
    """Whether the weight of its spend is known before it is signed."""
    return (len(script), script[:2]) in _INPUT_WEIGHTS


def select(need: Need, kept: Sequence[Utxo], free: Sequence[Utxo]) -> Selection | None:
    """`kept` are spent in any case: the transaction that is replaced has them. None where the wallet adds nothing.

    Confirmed UTXOs come first. Of those the smallest that suffices, which leaves the large ones to others.
    """
    best = _with(need, tuple(kept))
    confirmed = sorted((each for each in free if not each.ancestor_weight), key=lambda each: each.sat)
    if _suffices(need, best):
        return best
    for utxo in confirmed:
        if _suffices(need, found := _with(need, (*kept, utxo))):
            return found
    unconfirmed = sorted((each for each in free if each.ancestor_weight), key=lambda each: -each.sat)
    inputs = tuple(kept)
    for utxo in (*confirmed[::-1][:MAX_INPUTS], *unconfirmed):
        if len(inputs) >= MAX_INPUTS or _suffices(need, best):
            break
        found = _with(need, (*inputs, utxo))
        if found is not None and (best is None or found.feerate_per_kw > best.feerate_per_kw):
            best, inputs = found, found.inputs
    return best


def _suffices(need: Need, found: Selection | None) -> bool:
    """Whether more inputs would gain nothing."""
    if found is None:
        return False
    is_fast = found.feerate_per_kw >= need.feerate_per_kw
    return found.fee_sat >= need.max_fee_sat or (is_fast and found.fee_sat >= _to_replace(need, found.weight))


def _to_replace(need: Need, weight: int) -> int:
    return need.replaced_fee_sat and need.replaced_fee_sat + fee_sat(INCREMENT_PER_KW, weight)


def _with(need: Need, inputs: tuple[Utxo, ...]) -> Selection | None:
    """The best that these inputs can do."""
    total_sat = sum(each.sat for each in inputs)
    bare_weight = need.weight + sum(each.weight for each in inputs)
    for outputs in range(min(need.change_outputs, MAX_CHANGE_OUTPUTS), 0, -1):
        weight = bare_weight + outputs * CHANGE_WEIGHT
        wanted_sat = _fee_for(need, inputs, weight)
        left_sat = total_sat - min(wanted_sat, need.max_fee_sat)
        # the change is split only where that does not cost feerate
        if outputs == 1 or (wanted_sat <= need.max_fee_sat and left_sat >= outputs * MIN_SPLIT_SAT):
            break
    if left_sat >= DUST_P2WPKH_SAT:
        part_sat = left_sat // outputs
        change: tuple[int, ...] = (*[part_sat] * (outputs - 1), left_sat - part_sat * (outputs - 1))
    elif need.needs_change:
        change = (DUST_P2WPKH_SAT,)
    else:
        change, weight = (), bare_weight
    paid_sat = total_sat - sum(change)
    if not inputs or paid_sat < 0:
        return None
    return Selection(inputs, change, weight, _feerate(need, inputs, weight, paid_sat))


def _slow_ancestors(need: Need, inputs: Sequence[Utxo]) -> tuple[int, int]:
    """Weight and fee of the unconfirmed ancestors that a miner has to take too, and that pay less than the target."""
    parents = {each.outpoint[0]: each for each in (*need.unconfirmed, *inputs)}.values()
    slow = [u for u in parents if u.ancestor_fee_sat < fee_sat(need.feerate_per_kw, u.ancestor_weight)]
    return sum(each.ancestor_weight for each in slow), sum(each.ancestor_fee_sat for each in slow)


def _fee_for(need: Need, inputs: Sequence[Utxo], weight: int) -> int:
    ancestor_weight, ancestor_fee_sat = _slow_ancestors(need, inputs)
    lacking_sat = fee_sat(need.feerate_per_kw, weight + ancestor_weight) - ancestor_fee_sat - need.paid_sat
    return max(lacking_sat, _to_replace(need, weight))


def _feerate(need: Need, inputs: Sequence[Utxo], weight: int, wallet_sat: int) -> int:
    ancestor_weight, ancestor_fee_sat = _slow_ancestors(need, inputs)
    paid_sat = wallet_sat + need.paid_sat
    return min(
        paid_sat * 1_000 // weight, (paid_sat + ancestor_fee_sat) * 1_000 // (weight + ancestor_weight)
    )
