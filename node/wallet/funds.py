"""Balances, history and spendable UTXOs, derived from the wallet's transactions at a height."""

from collections.abc import Collection, Iterator

from msgspec import Struct
from msgspec.structs import replace

from node.bitcoin.block import ChainTransaction
from node.errors import Refused
from node.feebump.fee_inputs import CandidateUtxo
from node.wallet.selection import CoinSelection, SpendRequest, is_economical, select
from node.wallet.tracker import MATURITY, Outpoint, TrackedTx, TrackedUtxo, UtxoTracker

# Deposits up to this amount are spent only if chosen explicitly: they could link our addresses, or pose as
# the reserve.
DUST_SAT = 1_000
MAX_ANCESTORS = 24  # of an unconfirmed UTXO; mempools take chains of 25


class WalletFunds(Struct, frozen=True):
    spendable_sat: int  # confirmed, or our own change
    unconfirmed_sat: int
    immature_sat: int


class CoinControl(Struct, frozen=True):
    """Restrictions on the UTXOs that one payment may spend."""

    chosen: tuple[Outpoint, ...] = ()  # all of these, and no others
    locked: frozenset[Outpoint] = frozenset()
    min_confirmations: int = 0
    reserve_sat: int = 0


def mature(tracker: UtxoTracker, height: int) -> list[TrackedUtxo]:
    return [
        each for each in tracker.coins() if not each.is_coinbase or each.confirmations(height) >= MATURITY
    ]


def balance(tracker: UtxoTracker, height: int, on_way: Collection[bytes] = ()) -> WalletFunds:
    """The change of a transaction that no mempool has is unconfirmed, unless its broadcast is `on_way`."""
    spendable_sat = unconfirmed_sat = immature_sat = 0
    for coin in tracker.coins():
        if coin.is_coinbase and coin.confirmations(height) < MATURITY:
            immature_sat += coin.sat
        elif coin.height or coin.is_ours:
            spendable_sat += coin.sat
        else:
            unconfirmed_sat += coin.sat
    for coin in tracker.unconfirmed.waiting:
        if coin.is_ours and coin.outpoint[0] in on_way:
            spendable_sat += coin.sat
        else:
            unconfirmed_sat += coin.sat
    return WalletFunds(spendable_sat, unconfirmed_sat, immature_sat)


def dust(tracker: UtxoTracker, height: int, feerate_per_kw: int) -> list[TrackedUtxo]:
    """The spendable coins that selection leaves alone."""
    return [
        each
        for each in mature(tracker, height)
        if (each.height or each.is_ours)
        and (_is_dust(each) or not is_economical(_utxo(tracker, each), feerate_per_kw))
    ]


def plan(tracker: UtxoTracker, height: int, order: SpendRequest, limits: CoinControl) -> CoinSelection:
    """Select the inputs and change of a payment. Raises Refused."""
    coins = [each for each in mature(tracker, height) if each.outpoint not in limits.locked]
    chosen = dict.fromkeys(limits.chosen)
    required = {each.outpoint: _utxo(tracker, each) for each in coins if each.outpoint in chosen}
    for txid, vout in chosen.keys() - required.keys():
        raise Refused(
            f"coins: {txid[::-1].hex()}:{vout} is not a UTXO that the wallet can spend; see `coins`"
        )
    for txid, vout in (each.outpoint for each in coins if each.outpoint in chosen and each.is_contested):
        raise Refused(
            f"coins: {txid[::-1].hex()}:{vout} may yet be replaced by an earlier version of its transaction; "
            "wait until it confirms"
        )
    free, others = list[CandidateUtxo](), list[CandidateUtxo]()
    for coin in coins:
        if coin.is_safe and not _is_dust(coin) and coin.outpoint not in chosen:
            is_deep = coin.confirmations(height) >= limits.min_confirmations
            is_short = coin.height or len(tracker.ancestors(coin.outpoint[0])) <= MAX_ANCESTORS
            (free if is_deep and is_short and not chosen else others).append(_utxo(tracker, coin))
    paths = tracker.addresses.paths
    others += [
        CandidateUtxo((b"", n), each.sat, each.script)
        for n, each in enumerate(order.outputs)
        if each.script in paths
    ]
    order = replace(order, required=tuple(required[each] for each in chosen), reserve_sat=limits.reserve_sat)
    return select(order, free, others)


def history(tracker: UtxoTracker) -> Iterator[TrackedTx]:
    """The transactions that move our funds, the newest first."""
    return (each for each in tracker.newest_first() if tracker.moves_funds(each.tx))


def is_mature(known: TrackedTx, height: int) -> bool:
    """Of a transaction in a block."""
    return not known.is_coinbase or height - known.height + 1 >= MATURITY


def payee_scripts(tracker: UtxoTracker, tx: ChainTransaction) -> list[bytes]:
    """Our scripts in an incoming transaction, or all but the change in an outgoing one."""
    paths = tracker.addresses.paths
    if tracker.fee_sat(tx) is None:
        return [each.script for each in tx.outputs if each.script in paths]
    return [
        each.script for each in tx.outputs if each.script not in paths or not paths[each.script].is_change
    ]


def _is_dust(coin: TrackedUtxo) -> bool:
    return coin.sat <= DUST_SAT and not coin.is_ours


def _utxo(tracker: UtxoTracker, coin: TrackedUtxo) -> CandidateUtxo:
    if coin.height:
        return CandidateUtxo(coin.outpoint, coin.sat, coin.script)
    # What another wallet paid for its transaction is not known here; it is taken to be enough.
    ancestors = [(each.tx, tracker.fee_sat(each.tx)) for each in tracker.ancestors(coin.outpoint[0])]
    weight = sum(tx.weight for tx, fee_sat in ancestors if fee_sat is not None)
    return CandidateUtxo(
        coin.outpoint, coin.sat, coin.script, weight, sum(fee_sat or 0 for _, fee_sat in ancestors)
    )
