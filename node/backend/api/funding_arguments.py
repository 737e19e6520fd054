"""Parses the coins, feerate and label of a funding transaction or a withdrawal."""

from collections.abc import Sequence

from node.backend.api import arguments
from node.backend.channels.batch import FundingTxOptions
from node.channel.parameters import MIN_FEERATE_PER_KW
from node.errors import Invalid
from node.schema.opening import MAX_LABEL

MAX_CONFIRMATIONS = 9_999_999  # bitcoind's bound


def funding_options(
    feerate_per_kw: int | None,
    coins: Sequence[str] | None,
    min_confirmations: int,
    floor_per_kw: int = MIN_FEERATE_PER_KW,
) -> FundingTxOptions:
    if min_confirmations > MAX_CONFIRMATIONS:
        raise Invalid(f"min_confirmations: {min_confirmations} is out of range; use 0 to {MAX_CONFIRMATIONS}")
    rate_per_kw = (
        None if feerate_per_kw is None else arguments.checked_feerate_per_kw(feerate_per_kw, floor_per_kw)
    )
    return FundingTxOptions(arguments.coins(coins or ()), rate_per_kw, min_confirmations)


def checked_label(label: str) -> str:
    if len(label) > MAX_LABEL:
        raise Invalid(f"label: has {len(label)} characters; use at most {MAX_LABEL}")
    if "\0" in label:  # PostgreSQL cannot store it
        raise Invalid("label: contains a NUL character; remove it")
    return label
