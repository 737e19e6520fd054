"""Hashes, amounts and outpoints as bitcoind's JSON has them."""

from decimal import Decimal
from typing import Any

from node.backend.chain.bitcoind.chain_client import (
    Outpoint,
)
from node.backend.chain.bitcoind.rpc import BitcoindReply, result_of

COIN = 100_000_000
NOT_FOUND = (-5, -8)  # no such block or transaction; a height above the tip
WEIGHT_PER_VBYTE = 4


def found_in(reply: BitcoindReply) -> Any:
    """The result, or None where bitcoind says that there is no such thing."""
    if reply.error is not None and reply.error.get("code") in NOT_FOUND:
        return None
    return result_of(reply)


def hex_of(digest: bytes) -> str:
    return digest[::-1].hex()


def hash_of(text: str) -> bytes:
    return bytes.fromhex(text)[::-1]


def json_outpoint(outpoint: Outpoint) -> dict[str, Any]:
    return {"txid": hex_of(outpoint[0]), "vout": outpoint[1]}


def sat_of(amount_btc: Decimal | float) -> int:
    return int(Decimal(amount_btc) * COIN)


def btc_of(amount_sat: int) -> Decimal:
    return (Decimal(amount_sat) / COIN).quantize(Decimal("1e-8"))
