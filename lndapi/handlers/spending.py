"""Converts a request's coin selection and feerate fields to the arguments of our node's API."""

import re
from collections.abc import Iterable

from lndapi.errors import request_error, unsupported
from lndapi.node import HandlerContext
from lndapi.protos import lightning_pb2 as ln
from node.bitcoin.addresses import networks_of

MIN_FEERATE_PER_KW = 253
KW_PER_VBYTE = 250  # sat/kw per sat/vB
MAX_TARGET_BLOCKS = 1_008  # LND too uses this estimate for longer targets
MAX_CONFIRMATIONS = 9_999_999
MAX_LABEL_BYTES = 500
BASE58 = re.compile(r"[1-9A-HJ-NP-Za-km-z]{7,}")  # long enough for a version and a checksum
ACCOUNT = "default"
SELECTION_HINT = {"coin_selection_strategy": "the node selects the inputs; amount and feerate are as asked"}


async def requested_feerate_per_kw(
    node: HandlerContext, sat_per_vbyte: int, sat_per_byte: int, target_conf: int
) -> int | None:
    """In sat/kw. `sat_per_byte` is the older name of `sat_per_vbyte`. With none of the three, the node estimates."""
    if sat_per_vbyte and sat_per_byte:
        raise request_error("either SatPerByte or SatPerVByte should be set, but not both")
    asked = sat_per_vbyte or sat_per_byte
    if asked and target_conf:
        raise request_error("fee preference conflict")
    if asked < 0 or target_conf < 0:
        raise request_error(
            f"{'sat_per_vbyte' if asked else 'target_conf'}: {asked or target_conf} is negative"
        )
    if target_conf:
        estimate = await node.api.feerate(blocks=min(target_conf, MAX_TARGET_BLOCKS))
        return estimate["feerate_per_kw"]
    return per_kw(asked) if asked else None


def per_kw(sat_per_vbyte: int) -> int:
    """1 sat/vB is 253 sat/kw, as in LND: at 250, rounding leaves a transaction below the relay fee."""
    return max(MIN_FEERATE_PER_KW, sat_per_vbyte * KW_PER_VBYTE)


def confirmations(min_confs: int, *, spend_unconfirmed: bool) -> int:
    if min_confs < 0:
        raise request_error("minimum number of confirmations must be a non-negative number")
    if min_confs and spend_unconfirmed:
        raise request_error("SpendUnconfirmed set to true with MinConfs > 0")
    return 0 if spend_unconfirmed else min(min_confs or 1, MAX_CONFIRMATIONS)


def coins(outpoints: Iterable[ln.OutPoint]) -> list[str] | None:
    named = [coin(each) for each in outpoints]
    if len(set(named)) < len(named):
        raise request_error("selected outpoints contain duplicate values")
    return named or None


def coin(outpoint: ln.OutPoint) -> str:
    """TXID:OUTPUT."""
    if not (txid := outpoint.txid_bytes[::-1].hex() or outpoint.txid_str.lower()):
        raise request_error("TxidBytes and TxidStr are both unspecified")
    return f"{txid}:{outpoint.output_index}"


def outpoint(name: str) -> ln.OutPoint:
    txid, _, index = name.partition(":")
    return ln.OutPoint(txid_bytes=bytes.fromhex(txid)[::-1], txid_str=txid, output_index=int(index))


def label(text: str) -> str:
    if (size := len(text.encode())) > MAX_LABEL_BYTES:
        raise request_error(f"label length: {size} exceeds limit of {MAX_LABEL_BYTES}")
    return text


def check_account(name: str, field: str = "account") -> None:
    if name not in ("", ACCOUNT):
        raise unsupported(field, f"the wallet has only the account {ACCOUNT!r}")


# Called after a refusal by the node, to raise LND's text for the causes that clients match.


async def check_addresses(node: HandlerContext, addresses: Iterable[str], prefix: str = "") -> None:
    network = (await node.api.getinfo())["network"]
    for address in addresses:
        if not (networks := networks_of(address)):
            is_base58 = BASE58.fullmatch(address)
            raise request_error(
                prefix + ("checksum mismatch" if is_base58 else "decoded address is of unknown format")
            )
        if network not in networks:
            raise request_error(f"{prefix}address: {address} is not valid for this network: {network}")


async def available_sat(node: HandlerContext, min_confirmations: int) -> int:
    found = await node.api.coins()
    return sum(
        each["sat"] for each in found if each["confirmations"] >= min_confirmations and not each["lease"]
    )
