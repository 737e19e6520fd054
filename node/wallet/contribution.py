"""Coin selection for our part of an interactive transaction."""

from collections.abc import Sequence

from msgspec import Struct

from node.bitcoin.fees import DUST_P2WSH_SAT
from node.bitcoin.scripts import p2wsh
from node.bitcoin.transaction import TxOut
from node.channel.interactive.fees import WALLET_INPUT_WEIGHT, contribution_fee_sat
from node.channel.interactive.model import ContributionRequest
from node.errors import Refused
from node.feebump.fee_inputs import CHANGE_WEIGHT, CandidateUtxo, ancestor_deficit_sat
from node.wallet.selection import SpendRequest, select

MAX_INPUTS = 100  # of the 252 that both sides share


class ContributionPlan(Struct, frozen=True):
    inputs: tuple[CandidateUtxo, ...]
    change_sat: tuple[int, ...]
    fee_sat: int


def plan(
    request: ContributionRequest,
    required: Sequence[CandidateUtxo],
    free: Sequence[CandidateUtxo],
    reserve_sat: int,
) -> ContributionPlan:
    """Select inputs as for a withdrawal, and then set the change by the weights of BOLT 3. Raises Refused."""
    paid_sat = request.amount_sat + sum(each.sat for each in request.outputs)
    margin_sat = 0  # for weight that a withdrawal lacks, such as the shared input's
    while True:
        order = SpendRequest(
            outputs=(TxOut(max(paid_sat + margin_sat, DUST_P2WSH_SAT), p2wsh(b"")),),
            feerate_per_kw=request.feerate_per_kw,
            required=tuple(required),
            reserve_sat=reserve_sat,
        )
        chosen = select(order, free)
        if len(chosen.inputs) > MAX_INPUTS:
            raise Refused(
                f"it takes {len(chosen.inputs)} UTXOs, and the limit is {MAX_INPUTS}; consolidate them"
            )
        over_sat = sum(each.sat for each in chosen.inputs) - paid_sat
        if (lacking_sat := _fee_sat(request, chosen.inputs, 0) - over_sat) <= 0:
            break
        margin_sat += lacking_sat
    parts = chosen.change_sat[:-1]  # new UTXOs for the anchor reserve
    for kept in (parts, ()):
        fee_sat = _fee_sat(request, chosen.inputs, len(kept) + 1)
        if (last_sat := over_sat - fee_sat - sum(kept)) >= request.dust_limit_sat:
            return ContributionPlan(chosen.inputs, (*kept, last_sat), fee_sat)
    return ContributionPlan(chosen.inputs, (), over_sat)


def _fee_sat(request: ContributionRequest, inputs: Sequence[CandidateUtxo], change_outputs: int) -> int:
    parents = {each.outpoint[0]: each for each in inputs}.values()
    return sum(ancestor_deficit_sat(each, request.feerate_per_kw) for each in parents) + contribution_fee_sat(
        request.feerate_per_kw,
        is_initiator=request.is_initiator,
        has_shared_input=request.has_shared_input,
        outputs=request.outputs,
        inputs_weight=len(inputs) * WALLET_INPUT_WEIGHT + change_outputs * CHANGE_WEIGHT,
    )
