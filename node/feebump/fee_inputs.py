"""Selects wallet UTXOs to pay the fees of anchor CPFP children and zero-fee HTLC transactions.

Where the wallet cannot reach the target feerate, the result is the highest feerate that it can reach.
"""

from collections.abc import Iterable, Sequence
from operator import attrgetter

from msgspec import Struct

from node.bitcoin.fees import DUST_P2WPKH_SAT
from node.bitcoin.scripts import OP_0, OP_1, OP_DUP, OP_HASH160, PUSH_20, PUSH_32, is_anchor_or_htlc
from node.bitcoin.transaction import TxIn
from node.feebump.claim_fees import INCREMENT_PER_KW, fee_sat

P2WPKH_INPUT_WEIGHT = 272
CHANGE_WEIGHT = 124  # a P2WPKH output
MAX_INPUTS = 20  # wallet inputs per transaction
MAX_CHANGE_OUTPUTS = 8
MAX_STANDARD_WEIGHT = 400_000
# Marks a self-payment, or the keyless spend of a shared anchor, as a fee bump, also after a restart. No timelock.
RELEASE_SEQUENCE = 0xFFFFFFB1
MIN_SPLIT_SAT = 25_000  # a smaller part of the change would pay for little more than its own input

# By length and first bytes of the script. P2SH is taken for nested P2WPKH, the only kind that Core's wallet makes itself.
_INPUT_WEIGHTS = {
    (22, OP_0 + PUSH_20): P2WPKH_INPUT_WEIGHT,
    (34, OP_1 + PUSH_32): 231,
    (23, OP_HASH160 + PUSH_20): 364,
    (25, OP_DUP + OP_HASH160): 593,
}
_SAT = attrgetter("sat")


class CandidateUtxo(Struct, frozen=True, gc=False):
    """A wallet UTXO that can be selected, with the size and fee of its unconfirmed ancestors."""

    outpoint: tuple[bytes, int]
    sat: int
    script: bytes
    # of its transaction and that one's mempool ancestors; zero where it is confirmed
    ancestor_weight: int = 0
    ancestor_fee_sat: int = 0

    @property
    def weight(self) -> int:
        return _INPUT_WEIGHTS[len(self.script), self.script[:2]]


class FeeRequirement(Struct, frozen=True, kw_only=True, gc=False):
    """The fee that a transaction, or a commitment with its child, needs from the wallet."""

    weight: int
    feerate_per_kw: int
    max_fee_sat: int  # from the wallet
    paid_sat: int = 0  # fee already paid: the commitment's own fee, and the anchor's value
    replaced_fee_sat: int = 0  # of the transactions that it replaces: RBF asks for more, whatever the feerate
    replaced_per_kw: int = 0  # ... and for more than the feerate of each, without its ancestors
    parent_weight: int = 0  # of `weight`: the commitment's, which is not replaced
    own_sat: int = 0  # of `paid_sat`: the anchor, which counts as the child's fee
    is_package: bool = False  # it replaces together with its commitment, whose relay RBF then charges too
    max_weight: int = MAX_STANDARD_WEIGHT  # without the commitment
    needs_change: bool = False  # it has no other output
    max_per_kw: int | None = None  # leaving out the change output may raise the feerate up to this
    change_outputs: int = 1  # more split a large UTXO, so that the next transactions have one each
    min_part_sat: int = MIN_SPLIT_SAT  # the smallest such change output
    unconfirmed: tuple[
        CandidateUtxo, ...
    ] = ()  # that it spends already: the funding output of a zero-conf channel


class FeeInputSelection(Struct, frozen=True, gc=False):
    """The selected inputs and change, and the feerate that they reach."""

    inputs: tuple[CandidateUtxo, ...]
    change_sat: tuple[int, ...]
    weight: int  # with inputs and change
    feerate_per_kw: int  # that is reached, unconfirmed ancestors included
    fee_sat: int  # the wallet's share of the fee
    ancestor_weight: int = 0  # of the unconfirmed ancestors that it pays for


def is_fee_bump(inputs: Iterable[TxIn]) -> bool:
    """Whether the inputs are those of a CPFP child, an HTLC transaction, or a UTXO release for a child."""
    return any(
        each.sequence == RELEASE_SEQUENCE or (each.witness and is_anchor_or_htlc(each.witness[-1]))
        for each in inputs
    )


def is_usable(script: bytes) -> bool:
    """Whether the weight of an input that spends this script is known before signing."""
    return (len(script), script[:2]) in _INPUT_WEIGHTS


def ancestor_deficit_sat(utxo: CandidateUtxo, feerate_per_kw: int) -> int:
    """The fee that a spend must add to lift its unconfirmed ancestors to this feerate."""
    return utxo.ancestor_weight and max(
        0, fee_sat(feerate_per_kw, utxo.ancestor_weight) - utxo.ancestor_fee_sat
    )


def net_sat(utxo: CandidateUtxo, feerate_per_kw: int) -> int:
    """Its amount, less the fee for its input and for ancestors that pay too little."""
    return utxo.sat - fee_sat(feerate_per_kw, utxo.weight) - ancestor_deficit_sat(utxo, feerate_per_kw)


def select(
    need: FeeRequirement, kept: Sequence[CandidateUtxo], free: Sequence[CandidateUtxo]
) -> FeeInputSelection | None:
    """Select inputs: all of `kept`, which the replaced transaction has, and more from `free`, or None.

    One confirmed UTXO costs least: the smallest that suffices, which saves the large ones. Otherwise it is the cheaper
    of several confirmed UTXOs and the unconfirmed one whose input and ancestors cost least.
    """
    start = spending(need, tuple(kept)) if kept else None
    if not free or (start and suffices(need, start)):
        return start
    confirmed = [each for each in free if not each.ancestor_weight]
    confirmed.sort(key=_SAT)
    for utxo in confirmed:
        if suffices(need, found := spending(need, (*kept, utxo))):
            return found
    best, feerate_per_kw = (
        _gather(need, start, tuple(kept), confirmed[::-1][:MAX_INPUTS]),
        need.feerate_per_kw,
    )
    if len(confirmed) == len(free):
        return best
    unconfirmed = [each for each in free if each.ancestor_weight]
    for utxo in sorted(unconfirmed, key=lambda each: (each.sat - net_sat(each, feerate_per_kw), -each.sat)):
        if suffices(need, found := spending(need, (*kept, utxo))):
            return better(need, best, found)
    unconfirmed.sort(key=lambda each: -net_sat(each, feerate_per_kw))
    return _gather(need, best, best.inputs if best else tuple(kept), unconfirmed)


def _gather(
    need: FeeRequirement,
    best: FeeInputSelection | None,
    inputs: tuple[CandidateUtxo, ...],
    more: Sequence[CandidateUtxo],
) -> FeeInputSelection | None:
    for utxo in more:
        if len(inputs) >= MAX_INPUTS or suffices(need, best):
            break
        found = spending(need, (*inputs, utxo))
        if found is not None and better(need, best, found) is found:
            best, inputs = found, found.inputs
    return best


def better(
    need: FeeRequirement, first: FeeInputSelection | None, second: FeeInputSelection | None
) -> FeeInputSelection | None:
    """The selection nearer to the RBF minimum, then to the target feerate; if equal, the cheaper."""
    if first is None or second is None:
        return first or second

    def rank(each: FeeInputSelection) -> tuple[int, int, int]:
        lacking_sat = max(0, replacement_sat(need, each.weight) - each.fee_sat)
        return -lacking_sat, min(each.feerate_per_kw, need.feerate_per_kw), -each.fee_sat

    return max(first, second, key=rank)


def suffices(need: FeeRequirement, found: FeeInputSelection | None) -> bool:
    """Whether more inputs would gain nothing."""
    if found is None:
        return False
    paid_sat, is_fast = found.fee_sat, found.feerate_per_kw >= need.feerate_per_kw
    return paid_sat >= need.max_fee_sat or (is_fast and paid_sat >= replacement_sat(need, found.weight))


def replacement_sat(need: FeeRequirement, weight: int) -> int:
    """The minimum fee from the wallet that the RBF rules accept."""
    if not need.replaced_fee_sat:
        return 0
    relayed_weight, weight = weight, weight - need.parent_weight
    by_fee_sat = need.replaced_fee_sat + fee_sat(
        INCREMENT_PER_KW, relayed_weight if need.is_package else weight
    )
    # mempools round to virtual bytes, and the old signatures may have been shorter
    return max(by_fee_sat, fee_sat(need.replaced_per_kw + 1, weight + 4)) - need.own_sat


def spending(need: FeeRequirement, inputs: tuple[CandidateUtxo, ...]) -> FeeInputSelection | None:
    """The best selection with exactly these inputs; None if they are too heavy or cannot cover the change."""
    total_sat, bare_weight, is_confirmed = 0, need.weight, not need.unconfirmed
    for each in inputs:
        total_sat += each.sat
        bare_weight += each.weight
        is_confirmed = is_confirmed and not each.ancestor_weight
    ancestor_weight, ancestor_fee_sat = (0, 0) if is_confirmed else _slow_ancestors(need, inputs)
    outputs, room = need.change_outputs, (need.max_weight + need.parent_weight - bare_weight) // CHANGE_WEIGHT
    if room < 1:
        return None
    if outputs > 1:
        outputs = min(outputs, room, MAX_CHANGE_OUTPUTS, total_sat // need.min_part_sat) or 1
    while True:
        weight = bare_weight + outputs * CHANGE_WEIGHT
        wanted_sat = fee_sat(need.feerate_per_kw, weight + ancestor_weight) - ancestor_fee_sat - need.paid_sat
        wanted_sat = max(wanted_sat, need.replaced_fee_sat and replacement_sat(need, weight))
        is_paid = wanted_sat <= need.max_fee_sat
        left_sat = total_sat - (wanted_sat if is_paid else need.max_fee_sat)
        # the change is split only where that does not cost feerate
        if outputs == 1 or (is_paid and left_sat >= outputs * need.min_part_sat):
            break
        outputs -= 1
    if left_sat >= DUST_P2WPKH_SAT:
        change = (left_sat,) if outputs == 1 else _split(left_sat, outputs)
    elif need.needs_change or _is_too_much(need, total_sat, bare_weight, ancestor_weight, ancestor_fee_sat):
        change, left_sat = (DUST_P2WPKH_SAT,), DUST_P2WPKH_SAT
    else:
        change, left_sat, weight = (), 0, bare_weight
    if total_sat < left_sat:
        return None
    paid_sat = total_sat - left_sat + need.paid_sat
    feerate_per_kw = paid_sat * 1_000 // weight
    if ancestor_weight:
        feerate_per_kw = min(
            feerate_per_kw, (paid_sat + ancestor_fee_sat) * 1_000 // (weight + ancestor_weight)
        )
    return FeeInputSelection(inputs, change, weight, feerate_per_kw, total_sat - left_sat, ancestor_weight)


def _split(sat: int, parts: int) -> tuple[int, ...]:
    part_sat, rest_sat = divmod(sat, parts)
    return (part_sat,) * (parts - 1) + (part_sat + rest_sat,)


def _is_too_much(
    need: FeeRequirement, total_sat: int, bare_weight: int, ancestor_weight: int, ancestor_fee_sat: int
) -> bool:
    """Whether the inputs, spent whole and without change, would pay more than a cap allows."""
    if total_sat > need.max_fee_sat:
        return True
    if need.max_per_kw is None:
        return False
    most_per_kw = max(need.max_per_kw, need.feerate_per_kw)
    most_sat = fee_sat(most_per_kw, bare_weight + ancestor_weight) - ancestor_fee_sat - need.paid_sat
    return total_sat - DUST_P2WPKH_SAT > max(most_sat, replacement_sat(need, bare_weight + CHANGE_WEIGHT))


def _slow_ancestors(need: FeeRequirement, inputs: Sequence[CandidateUtxo]) -> tuple[int, int]:
    """The weight and fee of the unconfirmed ancestors that pay less than the target feerate."""
    weight = paid_sat = 0
    for each in {u.outpoint[0]: u for u in (*need.unconfirmed, *inputs) if u.ancestor_weight}.values():
        if ancestor_deficit_sat(each, need.feerate_per_kw):
            weight += each.ancestor_weight
            paid_sat += each.ancestor_fee_sat
    return weight, paid_sat
