"""HTLC-success and HTLC-timeout transactions of anchor channels: batched, with their fee from the wallet.

The peer's signature covers one input and the output at the same index, so HTLCs with the same locktime can share a
transaction and one UTXO.
"""

from collections.abc import Hashable, Mapping, Sequence
from functools import partial

from msgspec import Struct

from node.backend.chain.sweep.bids import Bids, Due, Offer, is_replacement
from node.backend.chain.sweep.fee_bumper import MAX_TOGETHER, signed_by_us, target, unsigned
from node.backend.chain.wallet.fee_wallet import FeeWallet, Lent, added
from node.channel.onchain.claim_fees import (
    INCREMENT_PER_KW,
    URGENT_BLOCKS,
    fee_sat,
    is_urgent,
    market_per_kw,
    most_per_kw,
    presigned_weight,
    utmost_per_kw,
)
from node.channel.onchain.fee_inputs import CHANGE_WEIGHT, P2WPKH_INPUT_WEIGHT, Need, Selection, select

WALLET_WEIGHT = P2WPKH_INPUT_WEIGHT + CHANGE_WEIGHT
MAX_VALUE_RATIO = 8  # within a batch: small HTLCs neither pay a large one's feerate nor hold it down
# A wallet that cannot pay the estimate for all HTLCs:
SHARED_PERCENT = 90  # of it is shared among them; the rest lets a last bid replace theirs
MAX_SHORTFALL = 8  # times below the estimate; a lower bid would only tie up the UTXO
LAST_BLOCKS = 6  # before the deadline it stops sharing
NO_FUNDS = "the wallet has no UTXO to pay its fee"


class Batch(Struct, frozen=True):
    dues: tuple[Due, ...]  # the largest first
    wanted_per_kw: int
    most_per_kw: int  # against a rival
    market_per_kw: int  # the estimate, without what the deadline adds

    @property
    def weight(self) -> int:
        return _weight(self.dues)

    @property
    def market_fee_sat(self) -> int:
        return fee_sat(self.market_per_kw, self.weight)

    @property
    def deadline_height(self) -> int | None:
        return min(filter(None, (due.claim.deadline_height for due in self.dues)), default=None)

    def needs_sat(self, height: int, estimates: Mapping[int, int]) -> int:
        """What others should leave in the wallet for it."""
        return self.market_fee_sat if self.dues[0].spender is None and self.deadline_height else 0


class HtlcBidder:
    def __init__(self, bids: Bids, wallet: FeeWallet) -> None:
        self._bids = bids
        self._wallet = wallet

    def batches(self, dues: Sequence[Due], height: int, estimates: Mapping[int, int]) -> list[Batch]:
        """The largest first, in case the wallet does not suffice for all."""
        groups: dict[Hashable, list[list[Due]]] = {}
        wanted = {
            due.claim.outpoint: target(self._bids, due, _weight([due]), height, estimates) for due in dues
        }
        for due in sorted(dues, key=lambda due: -due.claim.sat):
            is_out = self._bids.is_ours(due.claim.outpoint, due.spender)
            if not is_out and wanted[due.claim.outpoint] is None:
                continue
            group = groups.setdefault(due.spender if is_out else _kind(due, height), [[]])
            if not is_out and not _fits(group[-1], due):
                group.append([])
            group[-1].append(due)
        found = []
        for each in (each for group in groups.values() for each in group):
            budget_sat = sum(fee_sat(most_per_kw(d.claim, _weight([d]), height), _weight([d])) for d in each)
            most = budget_sat * 1_000 // _weight(each)
            wished = max(self._bids.wished(due.record) for due in each)
            rate = min(max(wanted[due.claim.outpoint] or 0 for due in each), max(most, wished))
            market = max(market_per_kw(due.claim, height, estimates) for due in each)
            found.append(Batch(tuple(each), rate, most, min(market, rate)))
        return sorted(found, key=lambda each: -each.dues[0].claim.sat)

    async def sweep(self, batch: Batch, kept_sat: int) -> None:
        """Bid, or raise what is out. `kept_sat`: what later batches need of the wallet. Raises Refused."""
        first = batch.dues[0]
        offer = await self._bids.offer(first, batch.wanted_per_kw, batch.most_per_kw, batch.weight)
        if offer is None:
            return
        replaced = first.spender if self._bids.is_ours(first.claim.outpoint, first.spender) else None
        claimed = {due.claim.outpoint for due in batch.dues}
        await self._wallet.spend(replaced, claimed, partial(self._fund, batch, offer, kept_sat))

    async def _fund(self, batch: Batch, offer: Offer, kept_sat: int, lent: Lent) -> None:
        deadline, is_rejected = batch.deadline_height, batch.dues[0].claim.outpoint in self._bids.rejected
        is_last = deadline is not None and deadline - self._bids.tip_height <= LAST_BLOCKS
        dues, chosen = _affordable(batch, offer, lent, kept_sat, is_patient=not is_last and not is_rejected)
        if chosen is None or len(dues) < len(batch.dues) or chosen.feerate_per_kw < batch.market_per_kw:
            self._wallet.lacks(batch.market_fee_sat)
            self._bids.obstacles |= {due.claim.outpoint: NO_FUNDS for due in batch.dues}
        if chosen is None or not is_replacement(chosen.fee_sat, chosen.weight, offer.replaces):
            return
        claims = [due.claim for due in dues]
        inputs, change = added(chosen, await self._wallet.change_script(claims[0].outpoint))
        bare = unsigned(dues, [*(claim.pays for claim in claims if claim.pays), *change], inputs)
        tx = await signed_by_us(dues, await self._wallet.sign(bare, claims, chosen))  # bolt5.htlc_txs.fee
        await self._bids.place(claims, tx, chosen.feerate_per_kw)
        self._bids.replaced(offer.replaces)


def _affordable(
    batch: Batch, offer: Offer, lent: Lent, kept_sat: int, *, is_patient: bool
) -> tuple[Sequence[Due], Selection | None]:
    """What to bid where the wallet may not reach the estimate for everything.

    While there is time, all HTLCs share what there is, since fees may fall. In the last blocks, or once the mempool
    has refused that, the largest get the estimate and the others nothing.
    """
    dues, market_sat = batch.dues, batch.market_fee_sat
    least_per_kw, budget_sat = batch.market_per_kw, max(lent.sat - kept_sat, 2 * market_sat)
    if is_patient:
        least_per_kw = min(least_per_kw, max(INCREMENT_PER_KW, least_per_kw // MAX_SHORTFALL))
        budget_sat = lent.sat - kept_sat
        if budget_sat < market_sat:
            share_sat = lent.sat * SHARED_PERCENT // 100 * market_sat // (market_sat + kept_sat)
            budget_sat = max(share_sat, fee_sat(least_per_kw, batch.weight))
    while True:
        weight = _weight(dues)
        utmost_sat = fee_sat(utmost_per_kw(sum(due.claim.sat for due in dues), weight), weight)
        need = Need(
            weight=weight - WALLET_WEIGHT,
            feerate_per_kw=offer.feerate_per_kw,
            max_fee_sat=min(budget_sat, utmost_sat),
            replaced_fee_sat=0 if offer.replaces is None else offer.replaces.descendant_fee_sat,
            change_outputs=lent.change_outputs,
        )
        chosen = select(need, lent.kept, lent.free)
        if chosen is None or len(dues) == 1 or chosen.feerate_per_kw >= least_per_kw:
            return dues, chosen
        dues = dues[: max(1, len(dues) * chosen.feerate_per_kw // least_per_kw)]


def _weight(dues: Sequence[Due]) -> int:
    return presigned_weight([due.claim for due in dues]) + WALLET_WEIGHT


def _kind(due: Due, height: int) -> Hashable:
    """What may share a transaction. A peer can evict a batch by spending one input, so it meets only its own HTLCs there."""
    claim = due.claim
    if due.spender is not None:
        return claim.outpoint
    # the first deadline sets the feerate of all, so only those of one order of magnitude go together
    urgent = is_urgent(claim.deadline_height, height)
    horizon = (
        None if claim.deadline_height is None else (max(0, claim.deadline_height - height) // URGENT_BLOCKS)
    )
    is_contested = claim.htlc_id is not None or urgent
    return claim.locktime, horizon and horizon.bit_length(), claim.txid if is_contested else b""


def _fits(batch: Sequence[Due], due: Due) -> bool:
    return not batch or (len(batch) < MAX_TOGETHER and due.claim.sat * MAX_VALUE_RATIO >= batch[0].claim.sat)
