"""Coin selection for withdrawals and funding transactions. Fee bumps of closes have their own: `node.feebump.planner`."""

from collections.abc import Iterable, Iterator, Sequence

from msgspec import Struct

from node.bitcoin.block import compact_size
from node.bitcoin.fees import DUST_P2WPKH_SAT
from node.bitcoin.scripts import OP_RETURN, is_witness_program
from node.bitcoin.transaction import TxOut
from node.errors import Refused
from node.feebump.claim_fees import INCREMENT_PER_KW, fee_sat
from node.feebump.fee_inputs import (
    CHANGE_WEIGHT,
    MIN_SPLIT_SAT,
    P2WPKH_INPUT_WEIGHT,
    CandidateUtxo,
    ancestor_deficit_sat,
    net_sat,
)

BARE_WEIGHT = 34  # version, locktime and the segwit marker
MAX_WEIGHT = 400_000  # of a standard transaction
MAX_FEE_SAT = 10_000_000  # Bitcoin Core's default -maxtxfee
MIN_RESERVE_UTXO_SAT = 10_000  # a smaller one pays for no fee bump by itself
MIN_RESERVE_UTXOS = 2  # one for the commitment's CPFP child, one for an HTLC transaction
DUST_RELAY_SAT_PER_VBYTE = 3


class SpendRequest(Struct, frozen=True, kw_only=True):
    outputs: tuple[TxOut, ...]
    feerate_per_kw: int
    less_fee: bool = False  # the fee comes out of the first output
    required: tuple[CandidateUtxo, ...] = ()  # are spent in any case
    replaced_fee_sat: int = 0  # of the transaction that this replaces by RBF
    reserve_sat: int = 0  # the anchor reserve


class CoinSelection(Struct, frozen=True):
    inputs: tuple[CandidateUtxo, ...]
    outputs: tuple[TxOut, ...]  # the order's, after any fee
    change_sat: tuple[int, ...]
    fee_sat: int


def reserve_utxos(reserve_sat: int) -> int:
    """In how many confirmed UTXOs the anchor reserve is kept, since concurrent fee bumps cannot share one."""
    return max(MIN_RESERVE_UTXOS, -(-reserve_sat // MIN_SPLIT_SAT)) if reserve_sat else 0


def reserve_surcharge_sat(amounts_sat: Iterable[int], reserve_sat: int, feerate_per_kw: int) -> int:
    """What the wallet has to keep besides the reserve, since a spend may leave its smallest UTXOs as that reserve.

    Each small one counts only for what it is worth after its own input's fee.
    """
    input_sat, surcharge_sat = fee_sat(feerate_per_kw, P2WPKH_INPUT_WEIGHT), 0
    for sat in sorted(sat for sat in amounts_sat if sat < MIN_RESERVE_UTXO_SAT):
        if reserve_sat <= 0:
            break
        surcharge_sat += min(sat, input_sat)
        reserve_sat -= max(0, sat - input_sat)
    return surcharge_sat


def is_economical(utxo: CandidateUtxo, feerate_per_kw: int) -> bool:
    """Whether it is worth more than spending it costs."""
    return net_sat(utxo, feerate_per_kw) > 0


def dust_limit_sat(script: bytes) -> int:
    """The smallest output to it that Bitcoin Core relays."""
    return DUST_RELAY_SAT_PER_VBYTE * (_size(script) + (67 if is_witness_program(script) else 148))


def select(
    order: SpendRequest, free: Sequence[CandidateUtxo], others: Sequence[CandidateUtxo] = ()
) -> CoinSelection:
    """Pay the order from `free`. `others` stay in the wallet, and count towards the reserve. Raises Refused.

    Confirmed UTXOs come first, and those that make up the anchor reserve last. Where too few of those are left, the
    change is split into new ones.
    """
    usable = sorted(
        (each for each in free if is_economical(each, order.feerate_per_kw)), key=lambda each: each.sat
    )
    for pool in _pools(usable, order.reserve_sat):
        if (inputs := _gather(order, pool)) is not None:
            taken = {each.outpoint for each in inputs}
            return _check_selection(
                _split(order, inputs, [u for u in (*usable, *others) if u.outpoint not in taken])
            )
    held_sat = sum(each.sat for each in (*order.required, *usable))
    raise Refused(
        f"insufficient funds: {sum(each.sat for each in order.outputs)} sat and the fee at {order.feerate_per_kw} "
        f"sat/kw are more than the {held_sat} sat in the UTXOs that can be used; see `coins`"
    )


def _pools(usable: Sequence[CandidateUtxo], reserve_sat: int) -> Iterator[Sequence[CandidateUtxo]]:
    """Yield UTXO pools in order of preference, each ascending by amount, as `usable` is."""
    kept, kept_sat = set[tuple[bytes, int]](), 0
    for each in usable:
        if len(kept) >= reserve_utxos(reserve_sat) and kept_sat >= reserve_sat:
            break
        if not each.ancestor_weight and each.sat >= MIN_RESERVE_UTXO_SAT:
            kept.add(each.outpoint)
            kept_sat += each.sat
    spare = [each for each in usable if each.outpoint not in kept]
    yield [each for each in spare if not each.ancestor_weight]
    yield spare
    if kept:
        yield usable


def _gather(order: SpendRequest, pool: Sequence[CandidateUtxo]) -> tuple[CandidateUtxo, ...] | None:
    """The largest UTXOs until one more suffices, and then the smallest that does."""
    feerate_per_kw = 0 if order.less_fee else order.feerate_per_kw
    inputs, left = list(order.required), list(pool)
    while (lacking_sat := _lacking_sat(order, inputs)) > 0 or not inputs:
        if not left:
            return None
        while lacking_sat > 0 and left:  # by an estimate, which the loop around it corrects
            is_last = net_sat(left[-1], feerate_per_kw) >= lacking_sat
            at = (
                next(n for n, u in enumerate(left) if net_sat(u, feerate_per_kw) >= lacking_sat)
                if is_last
                else -1
            )
            inputs.append(left.pop(at))
            lacking_sat -= net_sat(inputs[-1], feerate_per_kw)
        if not inputs:
            inputs.append(left.pop(0))
    return tuple(inputs)


def _lacking_sat(order: SpendRequest, inputs: Sequence[CandidateUtxo]) -> int:
    lacking_sat = sum(each.sat for each in order.outputs) - sum(each.sat for each in inputs)
    if not order.outputs:  # it needs change, then
        return lacking_sat + _fee_sat(order, inputs, 1) + _least_change_sat(order)
    return lacking_sat if order.less_fee else lacking_sat + _fee_sat(order, inputs, 0)


def _split(
    order: SpendRequest, inputs: tuple[CandidateUtxo, ...], left: Sequence[CandidateUtxo]
) -> CoinSelection:
    """Add the change, split into as many outputs as the reserve lacks and the amount allows."""
    over_sat = sum(each.sat for each in inputs) - sum(each.sat for each in order.outputs)
    lacking = reserve_utxos(order.reserve_sat) - sum(each.sat >= MIN_RESERVE_UTXO_SAT for each in left)
    left_sat = sum(each.sat for each in left)
    for count in range(max(0, lacking) + 1, 0, -1):
        paid_sat = _fee_sat(order, inputs, count)
        change_sat = over_sat if order.less_fee else over_sat - paid_sat
        is_ample = change_sat >= count * MIN_SPLIT_SAT and left_sat + change_sat >= order.reserve_sat
        # change that the anchor reserve needs is kept, whatever spending it would cost at this feerate
        least_sat = DUST_P2WPKH_SAT if left_sat < order.reserve_sat else _least_change_sat(order)
        if is_ample or (count == 1 and change_sat >= least_sat):
            parts = (*[MIN_SPLIT_SAT] * (count - 1), change_sat - MIN_SPLIT_SAT * (count - 1))
            return CoinSelection(inputs, _less(order, paid_sat), parts, paid_sat)
    paid_sat = max(over_sat, _fee_sat(order, inputs, 0))
    return CoinSelection(inputs, _less(order, paid_sat - over_sat), (), paid_sat)


def _less(order: SpendRequest, sat: int) -> tuple[TxOut, ...]:
    if not order.less_fee:
        return order.outputs
    first, *others = order.outputs
    return (TxOut(first.sat - sat, first.script), *others)


def _check_selection(plan: CoinSelection) -> CoinSelection:
    for output in plan.outputs:
        least_sat = 0 if output.script.startswith(OP_RETURN) else dust_limit_sat(output.script)
        if output.sat < least_sat:
            raise Refused(
                f"an output of {max(0, output.sat)} sat is dust, which no node relays; pay at least {least_sat} sat, "
                f"besides the fee of {plan.fee_sat} sat"
            )
    if _weight(plan.inputs, plan.outputs, len(plan.change_sat)) > MAX_WEIGHT:
        raise Refused(
            f"a transaction with {len(plan.inputs)} inputs is above the standard weight of {MAX_WEIGHT}; "
            "send the amount in parts"
        )
    if plan.fee_sat > MAX_FEE_SAT:
        raise Refused(f"a fee of {plan.fee_sat} sat is above the limit of {MAX_FEE_SAT}; use a lower feerate")
    assert (
        sum(u.sat for u in plan.inputs)
        == sum(o.sat for o in plan.outputs) + sum(plan.change_sat) + plan.fee_sat
    )
    return plan


def _least_change_sat(order: SpendRequest) -> int:
    """The smallest change worth creating. Less goes to the fee, since spending it would cost as much."""
    return max(DUST_P2WPKH_SAT, fee_sat(order.feerate_per_kw, P2WPKH_INPUT_WEIGHT))


def _fee_sat(order: SpendRequest, inputs: Sequence[CandidateUtxo], change_outputs: int) -> int:
    feerate_per_kw, weight = order.feerate_per_kw, _weight(inputs, order.outputs, change_outputs)
    parents = {each.outpoint[0]: each for each in inputs if each.ancestor_weight}.values()
    wanted_sat = fee_sat(feerate_per_kw, weight) + sum(
        ancestor_deficit_sat(each, feerate_per_kw) for each in parents
    )
    return max(
        wanted_sat, order.replaced_fee_sat and order.replaced_fee_sat + fee_sat(INCREMENT_PER_KW, weight)
    )


def _weight(inputs: Sequence[CandidateUtxo], outputs: Sequence[TxOut], change_outputs: int) -> int:
    """The transaction's weight, rounded up to whole vbytes as mempools count it."""
    counts = compact_size(len(inputs)) + compact_size(len(outputs) + change_outputs)
    size = len(counts) + sum(_size(each.script) for each in outputs)
    weight = BARE_WEIGHT + 4 * size + sum(each.weight for each in inputs) + change_outputs * CHANGE_WEIGHT
    return -(-weight // 4) * 4


def _size(script: bytes) -> int:
    """The size of an output with this script, in bytes."""
    return 8 + len(compact_size(len(script))) + len(script)
