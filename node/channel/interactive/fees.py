"""The weight that each side of an interactive transaction pays for, and the feerate of a replacement."""

from collections.abc import Iterable

from node.bitcoin.scripts import is_p2tr, is_p2wpkh
from node.bitcoin.transaction import TxOut
from node.channel.interactive.model import NegotiationFailed, SharedTransaction

# BOLT 3, appendix A
COMMON_WEIGHT = 4 * 10 + 2
INPUT_WEIGHT = 4 * 41  # without its witness
FUNDING_OUTPUT_WEIGHT = 4 * 43
# With signatures of 71 and of 73 bytes. We pay for the largest, and ask the peer for the smallest.
MIN_SHARED_WITNESS_WEIGHT, MAX_SHARED_WITNESS_WEIGHT = 218, 222
MIN_P2WPKH_WITNESS_WEIGHT = 107
P2TR_WITNESS_WEIGHT = 66
# BOLT 3, appendix G counts at least 107 for any witness, so we also pay this for a Taproot input.
WALLET_INPUT_WEIGHT = INPUT_WEIGHT + 108
MIN_RBF_STEP_PER_KW = 25


def output_weight(output: TxOut) -> int:
    return 4 * (9 + len(output.script))


def contribution_weight(*, is_initiator: bool, has_shared_input: bool, outputs: Iterable[TxOut] = ()) -> int:
    """The weight that we pay for, without our wallet's inputs."""
    weight = sum(map(output_weight, outputs))
    if is_initiator:
        weight += COMMON_WEIGHT + FUNDING_OUTPUT_WEIGHT
        weight += (INPUT_WEIGHT + MAX_SHARED_WITNESS_WEIGHT) * has_shared_input
    return weight


def contribution_fee_sat(
    feerate_per_kw: int,
    *,
    is_initiator: bool,
    has_shared_input: bool,
    outputs: Iterable[TxOut] = (),
    inputs_weight: int = 0,
) -> int:
    """Our share of the fee, rounded up."""
    weight = contribution_weight(
        is_initiator=is_initiator, has_shared_input=has_shared_input, outputs=outputs
    )
    return -(-(weight + inputs_weight) * feerate_per_kw // 1000)


def min_weight(tx: SharedTransaction, *, is_local: bool) -> int:
    """The least weight that one side's part can have once it is signed."""
    weight = COMMON_WEIGHT if is_local is tx.parameters.is_initiator else 0
    weight += sum(output_weight(each.output) for each in tx.outputs if each.is_local is is_local)
    for each in tx.inputs:
        if each.is_local is is_local:
            witness = MIN_SHARED_WITNESS_WEIGHT if each.is_shared else _min_witness_weight(each.spent.script)
            weight += INPUT_WEIGHT + witness
    return weight


def min_rbf_feerate_per_kw(previous_per_kw: int) -> int:
    """The lowest feerate that we propose for a replacement. Some peers ask for a step of 25 as well."""
    # bolt2.tx_init_rbf.our_feerate
    return max(previous_per_kw * 25 // 24, previous_per_kw + MIN_RBF_STEP_PER_KW)


def check_rbf_feerate(previous_per_kw: int, proposed_per_kw: int) -> None:
    """Raises NegotiationFailed if the peer's replacement does not pay enough more."""
    if proposed_per_kw < (least := previous_per_kw * 25 // 24):  # bolt2.tx_init_rbf.feerate
        raise NegotiationFailed(f"feerate {proposed_per_kw} is below {least}, the least for a replacement")


def _min_witness_weight(script: bytes) -> int:
    if is_p2wpkh(script):
        return MIN_P2WPKH_WITNESS_WEIGHT
    return P2TR_WITNESS_WEIGHT if is_p2tr(script) else 1
