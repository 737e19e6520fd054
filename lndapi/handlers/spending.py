"""What a client says of a transaction's coins and its fee, in the node's words."""

from collections.abc import Iterable
from typing import Any

from lndapi.errors import unsupported, wrong
from lndapi.protos import lightning_pb2 as ln

MIN_FEERATE_PER_KW = 253
KW_PER_VBYTE = 250  # thousandths of a weight unit: a rate in sat/kw is so many times that in sat/vbyte


def rate(sat_per_vbyte: int, sat_per_byte: int) -> dict[str, Any]:
    """`sat_per_byte` is the older name of the same."""
    asked = sat_per_vbyte or sat_per_byte
    if asked < 0:
        raise wrong("sat_per_vbyte: above nothing")
    return {"feerate_per_kw": per_kw(asked)} if asked else {}


def check_min_confs(min_confs: int) -> None:
    if min_confs > 1:
        raise unsupported("min_confs", "the wallet spends coins with one confirmation")


def per_kw(sat_per_vbyte: int) -> int:
    """1 sat/vB is 253 sat/kw, as in LND: at 250, rounding leaves a transaction below the relay fee."""
    return max(MIN_FEERATE_PER_KW, sat_per_vbyte * KW_PER_VBYTE)


def coins(outpoints: Iterable[ln.OutPoint]) -> dict[str, Any]:
    named = [f"{each.txid_str or each.txid_bytes[::-1].hex()}:{each.output_index}" for each in outpoints]
    return {"coins": named} if named else {}
