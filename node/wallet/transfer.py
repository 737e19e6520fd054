"""Chooses the UTXOs to move from bitcoind's wallet to the built-in one, keeping an anchor reserve."""

from collections.abc import Mapping
from typing import NamedTuple

Outpoint = tuple[bytes, int]

MAX_INPUTS = 200  # of one transaction, well within the standard size
INPUT_WEIGHT, BARE_WEIGHT = 592, 256  # of the largest usual input, P2PKH; of a transaction with one output
MIN_OUTPUT_SAT = 1_000
MIN_SPLIT_SAT = 4 * MIN_OUTPUT_SAT  # less is no reserve worth keeping in both wallets


class WalletTransfer(NamedTuple):
    coins: tuple[Outpoint, ...]
    sat: int  # the fee comes out of it; what the coins have beyond it is change


def sweep(coins: Mapping[Outpoint, int], feerate_per_kw: int) -> WalletTransfer | None:
    """Transfer all UTXOs that are worth their fee, the largest first. None if that leaves too little."""
    worth = _worth_spending(coins, feerate_per_kw)
    return _transfer(worth, sum(coins[each] for each in worth), feerate_per_kw)


def first_part(coins: Mapping[Outpoint, int], reserve_sat: int, feerate_per_kw: int) -> WalletTransfer | None:
    """Transfer the built-in wallet's reserve.

    bitcoind's keeps its own in untouched UTXOs, or else as change.
    """
    worth = _worth_spending(coins, feerate_per_kw)
    kept = min((each for each in worth if coins[each] >= reserve_sat), key=coins.__getitem__, default=None)
    moved, kept_sat = [each for each in worth if each != kept], 0 if kept is None else coins[kept]
    while moved and kept_sat < reserve_sat:
        kept_sat += coins[moved.pop(0)]
    moved_sat = sum(coins[each] for each in moved)
    if moved_sat - _fee_sat(len(moved), feerate_per_kw) >= reserve_sat:
        return _transfer(moved, moved_sat, feerate_per_kw)
    largest = worth[:1] if worth and coins[worth[0]] >= 2 * reserve_sat else worth
    return _transfer(largest, sum(coins[each] for each in largest) // 2, feerate_per_kw)


def _worth_spending(coins: Mapping[Outpoint, int], feerate_per_kw: int) -> list[Outpoint]:
    worth = (each for each, sat in coins.items() if sat * 1_000 > INPUT_WEIGHT * feerate_per_kw)
    return sorted(worth, key=lambda each: (-coins[each], each))[:MAX_INPUTS]


def _transfer(coins: list[Outpoint], sat: int, feerate_per_kw: int) -> WalletTransfer | None:
    """The transfer; None if it is too small, or the fee would take more than half."""
    fee_sat = _fee_sat(len(coins), feerate_per_kw)
    return WalletTransfer(tuple(coins), sat) if sat - fee_sat >= max(MIN_OUTPUT_SAT, fee_sat) else None


def _fee_sat(inputs: int, feerate_per_kw: int) -> int:
    return (BARE_WEIGHT + inputs * INPUT_WEIGHT) * feerate_per_kw // 1_000
