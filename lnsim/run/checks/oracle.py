"""An oracle for HTLC claims in a fee market: what the wallet could have paid for, and what that had to cost.

It reads blocks and knows BOLT 3's weights, and shares no code with the node's planner. It is deliberately simple: it
adds up sats and ignores which UTXO pays what.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence

from msgspec import Struct

from lnsim.chain.model import Outpoint
from lnsim.run.checks import sweeper_models
from lnsim.run.checks.sweeper_models import ModelClose, ModelHtlc, ModelMarket
from node.bitcoin.block import ChainTransaction

ANCHOR_SAT = 330
CHILD_WEIGHT = 717  # the anchor, a wallet input and change
SHARED_ANCHOR, SHARED_CHILD_WEIGHT = bytes.fromhex("51024e73"), 603  # of a zero-fee commitment
SELF_PAYMENT_WEIGHT = 438  # that confirms a UTXO, since version 3 may spend no other
HTLC_WEIGHT = 706  # HTLC-success; a timeout is lighter
INPUT_WEIGHT, FEE_INPUT_WEIGHT = 272, 396  # P2WPKH; with its change
PARENT_WEIGHT = 1_200  # the most that a withdrawal's change may cost: the node can replace a larger one
CAP = 0.5  # of their value: claims that cost more are not asked for
MARGIN = 1.25  # a node does not know the feerate in advance, and bumps in steps
NOTICE_BLOCKS = 12  # before a deadline, by which the funds and the preimage have to be there
WINDOW_BLOCKS = 40  # before a deadline, in which a node may be paying for it
BUMP_SEQUENCE = (
    0xFFFFFFB1  # marks a self-payment that frees a UTXO for a fee bump, and the spend of a shared anchor
)
P2WSH = b"\0\x20"


class HtlcAtRisk(Struct, frozen=True, kw_only=True):
    """An HTLC that the hub loses unless it spends the output in time."""

    payment_hash: bytes
    funding: Outpoint
    funding_sat: int
    sat: int
    from_height: int  # since when it could be claimed
    deadline_height: int  # the last block that is in time


class ChainHistory(Struct, frozen=True, kw_only=True):
    """A run's blocks, feerates, broadcasts and HTLCs. `blocks` and the feerates are indexed by height."""

    blocks: Sequence[Sequence[ChainTransaction]]
    taken_per_kw: Mapping[int, int]  # by each block
    estimates_per_kw: Mapping[int, int]  # the highest before each block
    sent: Sequence[tuple[int, ChainTransaction]]  # by the hub, with the height then; oldest first
    closed_heights: Mapping[Outpoint, int]  # when a commitment was first broadcast, by its funding
    htlcs: Sequence[HtlcAtRisk]
    owns: Callable[[bytes], bool]  # whether a script is of one of the hub's wallets
    target_estimates_per_kw: Mapping[int, Mapping[int, int]] = {}  # before each block, by confirmation target


class OracleVerdict(Struct, frozen=True):
    late: tuple[HtlcAtRisk, ...] = ()  # not claimed by their deadlines
    complaints: tuple[str, ...] = ()
    at_stake_sat: int = 0
    fees_sat: int = 0  # of the hub's CPFP children and HTLC claims
    lost_sat: int = 0
    oracle_fees_sat: int = 0  # with every block's feerate known in advance
    oracle_lost_sat: int = 0
    lnd_model_fees_sat: int = 0
    lnd_model_lost_sat: int = 0
    eclair_model_fees_sat: int = 0
    eclair_model_lost_sat: int = 0


class _ObservedClose(Struct, frozen=True):
    commitment: ChainTransaction
    htlcs: tuple[HtlcAtRisk, ...]  # those that have an output in it

    @property
    def is_zero_fee(self) -> bool:
        return any(output.script == SHARED_ANCHOR for output in self.commitment.outputs)

    def cpfp_sat(self, feerate_per_kw: float) -> float:
        paid_sat = self.htlcs[0].funding_sat - sum(output.sat for output in self.commitment.outputs)
        if paid_sat >= feerate_per_kw * self.commitment.weight / 1_000:
            return 0.0
        if self.is_zero_fee:
            return feerate_per_kw * (self.commitment.weight + SHARED_CHILD_WEIGHT) / 1_000 - paid_sat
        if all(output.sat != ANCHOR_SAT for output in self.commitment.outputs):
            return float("inf")
        return feerate_per_kw * (self.commitment.weight + CHILD_WEIGHT) / 1_000 - paid_sat


class _ClaimCosts(Struct, frozen=True):
    """The fees that one force close needs, in sat."""

    cpfp: float
    first_claim: float
    next_claim: float


def judge(history: ChainHistory) -> OracleVerdict:
    """Report a violation if the hub claimed less in time than its wallet could afford at the peak feerate."""
    spends = {i.outpoint: (h, tx) for h, txs in enumerate(history.blocks) for tx in txs for i in tx.inputs}
    closes = list(_closes(history.htlcs, spends))
    htlcs = [htlc for close in closes for htlc in close.htlcs]
    fees_sat = _fees_sat(history, spends)
    if not htlcs:
        return OracleVerdict(fees_sat=fees_sat)
    late = tuple(htlc for close in closes for htlc in _late(close, spends))
    at_stake_sat, lost_sat = (sum(htlc.sat for htlc in each) for each in (htlcs, late))
    first, last = min(h.deadline_height for h in htlcs), max(h.deadline_height for h in htlcs)
    window = range(first - WINDOW_BLOCKS, last + 1)
    peak_per_kw = max(max(history.taken_per_kw.get(h, 0), history.estimates_per_kw.get(h, 0)) for h in window)
    wallets = _wallets(history, range(first - NOTICE_BLOCKS, last + 1), min(h.from_height for h in htlcs))
    funds_sat = min(_spendable_sat(wallet, peak_per_kw) for wallet in wallets)
    sure_sat, cost_sat = _claimable(_known_in_time(closes), funds_sat, lambda c: _at_peak(c, peak_per_kw))
    best_sat, least_sat = _claimable(
        closes, min(sum(sat for sat, _ in wallet) for wallet in wallets), lambda c: _cheapest(c, history)
    )
    violations = []
    if at_stake_sat - lost_sat < sure_sat:
        violations.append(
            f"{len(late)} of {len(htlcs)} HTLCs, worth {lost_sat:,} of {at_stake_sat:,} sat, were not claimed by their "
            f"deadlines; the wallet had {funds_sat:,.0f} sat to spend, and {cost_sat / MARGIN:,.0f} sat claim "
            f"{sure_sat:,} sat at the peak of {peak_per_kw:,} sat/kw"
        )
    return OracleVerdict(
        late,
        tuple(violations),
        at_stake_sat,
        fees_sat,
        lost_sat,
        round(least_sat),
        at_stake_sat - best_sat,
        **_modelled(closes, history),
    )


def _modelled(closes: Sequence[_ObservedClose], history: ChainHistory) -> dict[str, int]:
    """The verdict's figures for the models of other implementations."""
    if not history.target_estimates_per_kw:
        return {}
    market = ModelMarket(history.taken_per_kw, history.target_estimates_per_kw)
    modelled = [
        ModelClose(
            height=history.closed_heights.get(close.htlcs[0].funding, close.htlcs[0].from_height),
            weight=close.commitment.weight,
            fee_sat=close.htlcs[0].funding_sat - sum(output.sat for output in close.commitment.outputs),
            htlcs=tuple(ModelHtlc(htlc.sat, htlc.from_height, htlc.deadline_height) for htlc in close.htlcs),
        )
        for close in closes
    ]
    lnd, eclair = sweeper_models.lnd(modelled, market), sweeper_models.eclair(modelled, market)
    return {
        "lnd_model_fees_sat": lnd.fees_sat,
        "lnd_model_lost_sat": lnd.lost_sat,
        "eclair_model_fees_sat": eclair.fees_sat,
        "eclair_model_lost_sat": eclair.lost_sat,
    }


# Observed closes and fees

Spends = Mapping[Outpoint, tuple[int, ChainTransaction]]  # in blocks, with their heights


def _closes(htlcs: Iterable[HtlcAtRisk], spends: Spends) -> Iterable[_ObservedClose]:
    by_funding = defaultdict[Outpoint, list[HtlcAtRisk]](list)
    for htlc in htlcs:
        if htlc.funding in spends and htlc.sat in (o.sat for o in spends[htlc.funding][1].outputs):
            by_funding[htlc.funding].append(htlc)
    return (_ObservedClose(spends[funding][1], tuple(own)) for funding, own in by_funding.items())


def _late(close: _ObservedClose, spends: Spends) -> Iterable[HtlcAtRisk]:
    """Outputs of equal value are matched with their HTLCs in the order of their spends and deadlines."""
    tx, heights = close.commitment, defaultdict[int, list[int]](list)
    for index, output in enumerate(tx.outputs):
        if (tx.txid, index) in spends:
            heights[output.sat].append(spends[tx.txid, index][0])
    for htlc in sorted(close.htlcs, key=lambda each: each.deadline_height):
        if (height := min(heights[htlc.sat], default=None)) is None or height > htlc.deadline_height:
            yield htlc
        else:
            heights[htlc.sat].remove(height)


def _fees_sat(history: ChainHistory, spends: Spends) -> int:
    """The fees of the hub's confirmed transactions that spend an anchor or an HTLC, or free a UTXO for that."""
    outputs = {(tx.txid, n): o for txs in history.blocks for tx in txs for n, o in enumerate(tx.outputs)}
    of_htlcs = {(spends[h.funding][1].txid, h.sat) for h in history.htlcs if h.funding in spends}
    return sum(
        sum(outputs[i.outpoint].sat for i in tx.inputs) - sum(output.sat for output in tx.outputs)
        for _, tx in history.sent
        if (tx.txid, 0) in outputs
        and any(
            (sat := outputs[i.outpoint].sat) == ANCHOR_SAT
            or (i.txid, sat) in of_htlcs
            or i.sequence == BUMP_SEQUENCE
            for i in tx.inputs
        )
    )


# The wallet's funds

Wallet = list[tuple[int, int]]  # UTXOs: the sat of each, and the weight of its unconfirmed parent


def _wallets(history: ChainHistory, heights: range, since_height: int) -> list[Wallet]:
    """The wallet after each of these blocks, as if it had paid no fees for closes since `since_height`."""
    utxos: dict[Outpoint, int] = {}
    spent: set[Outpoint] = set()
    found, fees_sat = [], 0
    for height, txs in enumerate(history.blocks[: heights.stop]):
        for tx in txs:
            in_sat, made = sum(utxos.pop(i.outpoint, 0) for i in tx.inputs), _own(tx, history)
            if (
                in_sat
                and (_is_claim(tx) or tx.inputs[0].sequence == BUMP_SEQUENCE)
                and height >= since_height
            ):
                fees_sat += max(0, in_sat - sum(made.values()))
            utxos |= made
            spent.update(i.outpoint for i in tx.inputs)
        if height in heights or height == len(history.blocks) - 1:
            pending = [tx for at, tx in history.sent if at <= height and not _is_claim(tx)]
            found.append([*_after(pending, utxos, spent, history), (fees_sat, 0)])
    return found


def _after(
    sent: Sequence[ChainTransaction],
    confirmed: Mapping[Outpoint, int],
    spent: set[Outpoint],
    history: ChainHistory,
) -> Wallet:
    """The wallet as it will be once the latest versions of the operator's transactions have confirmed."""
    utxos = {outpoint: (sat, 0) for outpoint, sat in confirmed.items()}
    last = {i.outpoint: tx.txid for tx in sent for i in tx.inputs}
    for tx in sent:
        if any(i.outpoint in spent or last[i.outpoint] != tx.txid for i in tx.inputs):
            continue
        inputs = [utxos.pop(i.outpoint, None) for i in tx.inputs]
        if all(inputs):
            # a funding cannot be replaced, and if it is evicted it needs a child of its own
            is_funding = any(output.script.startswith(P2WSH) for output in tx.outputs)
            weight = tx.weight + CHILD_WEIGHT if is_funding else min(tx.weight, PARENT_WEIGHT)
            weight += sum(each[1] for each in inputs if each) if is_funding else 0
            utxos |= {outpoint: (sat, weight) for outpoint, sat in _own(tx, history).items()}
    return list(utxos.values())


def _own(tx: ChainTransaction, history: ChainHistory) -> dict[Outpoint, int]:
    return {(tx.txid, n): output.sat for n, output in enumerate(tx.outputs) if history.owns(output.script)}


def _is_claim(tx: ChainTransaction) -> bool:
    """Whether it spends a script: a wallet's witness is a signature, or one and a key. A shared anchor has none."""
    is_child = any(i.sequence == BUMP_SEQUENCE and not i.witness for i in tx.inputs)
    return is_child or any(
        len(i.witness) > 2 or (len(i.witness) == 2 and len(i.witness[1]) != 33) for i in tx.inputs
    )


def _spendable_sat(wallet: Wallet, feerate_per_kw: int) -> float:
    """The wallet's value less the fee to spend each UTXO. The first input is part of a claim's cost."""
    net = [sat - feerate_per_kw * (INPUT_WEIGHT + parent_weight) / 1_000 for sat, parent_weight in wallet]
    useful = [sat for sat in net if sat > 0]
    return sum(useful) + feerate_per_kw * INPUT_WEIGHT / 1_000 if useful else 0.0


# The claims that the wallet could afford


def _known_in_time(closes: Iterable[_ObservedClose]) -> list[_ObservedClose]:
    kept = (
        (close, tuple(h for h in close.htlcs if h.from_height <= h.deadline_height - NOTICE_BLOCKS))
        for close in closes
    )
    return [_ObservedClose(close.commitment, htlcs) for close, htlcs in kept if htlcs]


def _at_peak(close: _ObservedClose, feerate_per_kw: int) -> _ClaimCosts:
    """The costs with one transaction per HTLC, and with a CPFP child even if the commitment needs none."""
    claim_sat = MARGIN * feerate_per_kw * (HTLC_WEIGHT + FEE_INPUT_WEIGHT) / 1_000
    cpfp_sat = max(close.cpfp_sat(feerate_per_kw), feerate_per_kw * CHILD_WEIGHT / 1_000)
    cpfp_sat += feerate_per_kw * SELF_PAYMENT_WEIGHT / 1_000 if close.is_zero_fee else 0
    return _ClaimCosts(MARGIN * cpfp_sat, claim_sat, claim_sat)


def _cheapest(close: _ObservedClose, history: ChainHistory) -> _ClaimCosts:
    """The costs in the cheapest block for the commitment, and the cheapest later one for a batch of all HTLCs."""
    first = history.closed_heights.get(close.htlcs[0].funding, close.htlcs[0].from_height) + 1
    last = min(htlc.deadline_height for htlc in close.htlcs)
    rates = [history.taken_per_kw[h] for h in range(first, last + 1) if h in history.taken_per_kw]
    prices = [
        _ClaimCosts(close.cpfp_sat(rate), later * (HTLC_WEIGHT + FEE_INPUT_WEIGHT), later * HTLC_WEIGHT)
        for n, rate in enumerate(rates[:-1])
        for later in (min(rates[n + 1 :]) / 1_000,)
    ]
    others = len(close.htlcs) - 1
    never = _ClaimCosts(float("inf"), 0.0, 0.0)
    return min(prices, key=lambda p: p.cpfp + p.first_claim + others * p.next_claim, default=never)


def _claimable(
    closes: Sequence[_ObservedClose], funds_sat: float, price_of: Callable[[_ObservedClose], _ClaimCosts]
) -> tuple[int, float]:
    """The value that these funds claim, the largest HTLCs first, and what that costs."""
    prices = [price_of(close) for close in closes]
    ranked = sorted(((htlc.sat, n) for n, close in enumerate(closes) for htlc in close.htlcs), reverse=True)
    begun: set[int] = set()
    value_sat, cost_sat = 0, 0.0
    for sat, n in ranked:
        price = prices[n]
        cpfp_sat, claim_sat = (0.0, price.next_claim) if n in begun else (price.cpfp, price.first_claim)
        is_worth_it = claim_sat <= CAP * sat and cpfp_sat <= CAP * sum(h.sat for h in closes[n].htlcs)
        if is_worth_it and cost_sat + cpfp_sat + claim_sat <= funds_sat:
            begun.add(n)
            value_sat, cost_sat = value_sat + sat, cost_sat + cpfp_sat + claim_sat
    return value_sat, cost_sat
