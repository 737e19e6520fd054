"""What the peer adds to a splice. It pays the least fee, and keeps the least balance, that BOLT 2 allows."""

from msgspec import Struct

from lnsim.conformance.interactive import COMMON_WEIGHT, INPUT_WEIGHT, MULTISIG_WEIGHT, P2WPKH_WEIGHT
from lnsim.conformance.violation import PEER
from lnsim.spec_peer.choices import Choice, Choices
from lnsim.spec_peer.commitments import NODE, Commitments
from lnsim.spec_peer.wallet import PeerWallet, Utxo
from node.bitcoin.transaction import TxOut

FUNDING_OUTPUT_WEIGHT, P2WPKH_OUTPUT_WEIGHT = 172, 124
INITIATOR_WEIGHT = COMMON_WEIGHT + INPUT_WEIGHT + MULTISIG_WEIGHT + FUNDING_OUTPUT_WEIGHT
MIN_OUTPUT_SAT = 1_000  # no dust limit of a run is higher
MIN_CAPACITY_SHARE = 0.4  # of the first: a channel that is spliced to nothing can carry no payment
MAX_SPLICE_IN_SHARE = 0.5


class SpecContribution(Struct, frozen=True):
    sat: int = 0
    utxos: tuple[Utxo, ...] = ()
    outputs: tuple[TxOut, ...] = ()


def reserve_sat(commitments: Commitments, capacity_sat: int) -> int:
    """After a splice: bolt2.open_channel2.reserve, with the higher dust limit."""
    return max(capacity_sat // 100, *(party.dust_limit_satoshis for party in commitments.parties))


class Contributor(Struct, frozen=True):
    commitments: Commitments
    wallet: PeerWallet
    choices: Choices
    first_capacity_sat: int

    def draw(self, feerate_per_kw: int, node_sat: int | None, least_fee_sat: int) -> SpecContribution:
        """`node_sat` is the node's contribution, or None if the peer is the initiator."""
        weight = (INITIATOR_WEIGHT if node_sat is None else 0) + P2WPKH_OUTPUT_WEIGHT
        fee_sat = max(least_fee_sat, weight * feerate_per_kw // 1_000)
        is_out = not self.choices.is_plain and self.choices.random.random() < 0.6
        if is_out and (out_sat := self._draw_out_sat(node_sat or 0)) >= fee_sat + MIN_OUTPUT_SAT:
            return SpecContribution(-out_sat, outputs=(TxOut(out_sat - fee_sat, self.wallet.script),))
        fee_sat = max(least_fee_sat, (weight + INPUT_WEIGHT + P2WPKH_WEIGHT) * feerate_per_kw // 1_000)
        in_sat = int(self.first_capacity_sat * self.choices.random.uniform(0.1, MAX_SPLICE_IN_SHARE))
        utxo = self.wallet.take()
        return SpecContribution(in_sat, (utxo,), (TxOut(utxo.sat - in_sat - fee_sat, self.wallet.script),))

    def _draw_out_sat(self, node_sat: int) -> int:
        commitments, rng = self.commitments, self.choices.random
        funding, view = commitments.fundings[0], commitments.latest
        capacity_sat, balance_sat = funding.sat + node_sat, view.balance_msat(PEER, funding) // 1_000
        # bolt2.splice.reserve does not count the opener's fee or anchors, and some implementations do
        costs_sat = (0, 2 * commitments.form.anchor_sat, commitments.cost_msat(view, NODE) // 1_000)
        free_sat = balance_sat - (rng.choice(costs_sat) if commitments.opener == PEER else 0)
        out_sat = free_sat - reserve_sat(commitments, capacity_sat)
        while (more_sat := free_sat - reserve_sat(commitments, capacity_sat - out_sat)) > out_sat:
            out_sat = more_sat
        most_sat = capacity_sat - int(self.first_capacity_sat * MIN_CAPACITY_SHARE)
        if 0 < out_sat <= most_sat and self.choices.takes(Choice.SPLICE_OUT_TO_RESERVE):
            return out_sat
        return min(out_sat // 2, most_sat)
