"""Coin selection and change for the embedded chain's wallets, as in `fundrawtransaction`."""

from collections.abc import Mapping, Sequence
from hashlib import sha256

from msgspec import Struct

from lnsim.chain.ancestor_limits import MAX_FAMILY
from lnsim.chain.mempool import RegtestMempool
from lnsim.chain.model import ChainUtxo, Outpoint
from lnsim.chain.standard import MAX_STANDARD_WEIGHT, dust_limit_sat
from lnsim.chain.wallet import EmbeddedWallet, EmbeddedWalletUtxo
from node.bitcoin.block import serialize_transaction
from node.bitcoin.transaction import TxIn, TxOut
from node.errors import Refused

SEQUENCE_REPLACEABLE = 0xFFFFFFFD
P2WPKH_INPUT_WEIGHT = 271  # with a 71-byte signature: R is ground low
INPUT_WEIGHTS = {22: P2WPKH_INPUT_WEIGHT, 34: 230, 23: 363}  # by script size: also Taproot, nested P2WPKH
WITNESS_MARKER_WEIGHT = 2
CHANGE_VSIZE = 31
MIN_CHANGE_SAT = 980  # less goes to the fee: dust at -discardfee, the most that Core drops
MAX_FEE_SAT = 10_000_000  # -maxtxfee
MAX_CHOSEN = 1_000  # inputs; more would not fit a standard transaction


class FundRawOptions(Struct, frozen=True, kw_only=True):
    feerate_sat_per_kvb: int
    change_script: bytes | None = None
    change_position: int | None = None
    lock: bool = False
    add_inputs: bool = True
    min_depth: int = 0
    include_unsafe: bool = False
    subtract_from: tuple[int, ...] = ()
    sequence: int = SEQUENCE_REPLACEABLE
    input_weights: Mapping[Outpoint, int] = {}


class FundRawResult(Struct, frozen=True):
    raw: bytes
    fee_sat: int
    change_position: int | None


def fund(
    wallet: EmbeddedWallet,
    version: int,
    inputs: Sequence[TxIn],
    outputs: Sequence[TxOut],
    locktime: int,
    options: FundRawOptions,
) -> FundRawResult:
    """Add coins and change so that the signed transaction pays the feerate; raises Refused."""
    if not outputs:
        raise Refused("Transaction must have at least one recipient")
    if any(o.sat < dust_limit_sat(o.script) for o in outputs):
        raise Refused("Transaction amount too small")
    mempool = wallet.chain.mempool
    fixed = [_fixed(wallet, i, options) for i in inputs]
    base_weight = _base_weight(version, outputs, locktime) + sum(weight for _, weight in fixed)
    have_sat = sum(coin.sat for coin, _ in fixed)
    bump_sat = sum(_bump_fee(mempool, [i.outpoint], options) for i in inputs)
    missing_sat = sum(o.sat for o in outputs) - have_sat
    if not options.subtract_from:
        missing_sat += _fee(base_weight, options) + bump_sat
    chosen = _choose(wallet, {i.outpoint for i in inputs}, missing_sat, options)
    weight = base_weight + sum(INPUT_WEIGHTS[len(c.coin.script)] for c in chosen)
    if weight > MAX_STANDARD_WEIGHT:
        raise Refused("Transaction too large")
    have_sat += sum(c.coin.sat for c in chosen)
    bump_sat += _bump_fee(mempool, [c.outpoint for c in chosen], options)
    all_inputs = [*inputs, *(TxIn(*c.outpoint, options.sequence) for c in chosen)]
    final, fee_sat, position = _with_change(wallet, list(outputs), have_sat, weight, bump_sat, options)
    if fee_sat > MAX_FEE_SAT:
        raise Refused("Fee exceeds maximum configured by user (e.g. -maxtxfee, maxfeerate)")
    if options.lock:  # every input, also those that are not ours
        wallet.locked |= {i.outpoint for i in all_inputs}
    return FundRawResult(serialize_transaction(version, all_inputs, final, locktime), fee_sat, position)


def _fixed(wallet: EmbeddedWallet, i: TxIn, options: FundRawOptions) -> tuple[ChainUtxo, int]:
    """A preselected input's UTXO and weight. Ours may be locked or spent, and others spent in the mempool."""
    if coin := wallet.own_output(i.outpoint):
        return coin, options.input_weights.get(i.outpoint, INPUT_WEIGHTS[len(coin.script)])
    coin = wallet.chain.gate.coin(i.outpoint)
    if coin is None:
        raise Refused("Unable to find UTXO for external input")
    if i.outpoint not in options.input_weights:
        name = f"{i.txid[::-1].hex()[:10]}, {i.vout}"
        raise Refused(f"Not solvable pre-selected input COutPoint({name})")
    return coin, options.input_weights[i.outpoint]


def _base_weight(version: int, outputs: Sequence[TxOut], locktime: int) -> int:
    return 4 * len(serialize_transaction(version, [], outputs, locktime)) + WITNESS_MARKER_WEIGHT


def _fee(weight: int, options: FundRawOptions) -> int:
    vsize = (weight + 3) // 4
    return -(-vsize * options.feerate_sat_per_kvb // 1000)


def _bump_fee(mempool: RegtestMempool, outpoints: Sequence[Outpoint], options: FundRawOptions) -> int:
    """The fee that lifts these coins' unconfirmed ancestors to the feerate, which Core adds automatically."""
    parents = {txid for txid, _ in outpoints if txid in mempool}
    if not parents:
        return 0
    replaced = mempool.with_descendants(mempool.spenders[o] for o in outpoints if o in mempool.spenders)
    ancestors = parents.union(*(mempool.ancestors(mempool.entries[txid].tx) for txid in parents))

    def shortfall_sat(txids: set[bytes]) -> int:
        fee_sat, vsize = mempool.fees_and_vsize(txids)
        return _fee(4 * vsize, options) - fee_sat

    waiting = mempool.with_descendants(ancestors) - replaced
    while waiting:  # what a miner would take at this feerate anyway needs no help
        packages = [({t} | mempool.ancestors(mempool.entries[t].tx)) & waiting for t in sorted(waiting)]
        best = min(packages, key=shortfall_sat)
        if shortfall_sat(best) > 0:
            break
        waiting -= best
    return max(shortfall_sat(ancestors & waiting), 0)


def _choose(
    wallet: EmbeddedWallet, taken: set[Outpoint], missing_sat: int, options: FundRawOptions
) -> list[EmbeddedWalletUtxo]:
    """Select confirmed coins first, as Core does. Unlike Core's, the choice among them is deterministic."""
    if missing_sat <= 0:
        return []
    if not options.add_inputs:
        raise Refused(
            "The preselected coins total amount does not cover the transaction target. "
            "Please allow other inputs to be automatically selected or include more coins manually"
        )
    mempool = wallet.chain.mempool
    pool, total_sat = [], 0
    for c in wallet.spendable(options.min_depth, include_unsafe=options.include_unsafe):
        input_fee_sat = _fee(INPUT_WEIGHTS[len(c.coin.script)], options)
        cost_sat = 0 if options.subtract_from else input_fee_sat + _bump_fee(mempool, [c.outpoint], options)
        if c.outpoint in taken:
            continue
        total_sat += c.coin.sat - cost_sat  # Core's first check counts the uneconomical ones against the rest
        if c.coin.sat > cost_sat and _has_room(mempool, c.outpoint[0]):
            pool.append((c.coin.sat - cost_sat, c))
    pool.sort(key=lambda each: (each[0], each[1].outpoint))
    chosen = (
        _enough([each for each in pool if each[1].confirmations], missing_sat)
        or _enough([each for each in pool if each[1].trusted], missing_sat)
        or _enough(pool, missing_sat)
    )
    if not chosen or total_sat < missing_sat:
        raise Refused("Insufficient funds")
    return chosen


def _has_room(mempool: RegtestMempool, txid: bytes) -> bool:
    """Whether the mempool's chain limit allows a child."""
    return txid not in mempool or len(mempool.ancestors(mempool.entries[txid].tx)) + 1 < MAX_FAMILY


def _enough(by_value: list[tuple[int, EmbeddedWalletUtxo]], missing_sat: int) -> list[EmbeddedWalletUtxo]:
    """The smallest single coin that is enough, else the largest coins together, else none."""
    if single := next((coin for value_sat, coin in by_value if value_sat >= missing_sat), None):
        return [single]
    chosen = []
    for value_sat, coin in reversed(by_value[-MAX_CHOSEN:]):
        chosen.append(coin)
        missing_sat -= value_sat
        if missing_sat <= 0:
            return chosen
    return []


def _with_change(
    wallet: EmbeddedWallet,
    outputs: list[TxOut],
    have_sat: int,
    weight: int,
    bump_sat: int,
    options: FundRawOptions,
) -> tuple[list[TxOut], int, int | None]:
    """The outputs, with change unless it is too small, the fee, and the change's index."""
    fee_sat = _fee(weight + 4 * CHANGE_VSIZE, options) + bump_sat
    left_sat = have_sat - sum(o.sat for o in outputs)
    change_sat = left_sat if options.subtract_from else left_sat - fee_sat
    if change_sat < MIN_CHANGE_SAT:
        paid = _subtract(outputs, _fee(weight, options) + bump_sat - left_sat, options.subtract_from)
        return paid, have_sat - sum(o.sat for o in paid), None
    paid = _subtract(outputs, fee_sat, options.subtract_from)
    script = options.change_script
    if script is None:
        script = wallet.keys.new_script(change=True)
    position = options.change_position
    if position is None:  # anywhere, as Core does, so that nobody relies on a place
        position = sha256(script).digest()[0] % (len(paid) + 1)
    paid.insert(position, TxOut(change_sat, script))
    return paid, fee_sat, position


def _subtract(outputs: list[TxOut], fee_sat: int, places: Sequence[int]) -> list[TxOut]:
    outputs = list(outputs)
    if not places:
        return outputs
    share, rest = divmod(fee_sat, len(places))
    for n, place in enumerate(places):
        output = outputs[place]
        outputs[place] = TxOut(output.sat - share - (rest if n == 0 else 0), output.script)
        if outputs[place].sat < dust_limit_sat(output.script):
            raise Refused("The transaction amount is too small to pay the fee")
    return outputs
