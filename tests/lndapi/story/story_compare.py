"""Compares two records of a chapter field by field, after replacing what differs between any two networks."""

import base64
import json
import re
from contextlib import suppress
from typing import NamedTuple

TIME = re.compile(r"(^|_)(time|timestamp|date|stamp)(_ns)?$|^last_update$|_ns$|^expiration$")
INDEX = re.compile(r"^(add|settle|payment)_index$|_index_offset$|^attempt_id$")
BYTE_COUNTS = {"bytes_sent", "bytes_recv"}
SIGNATURE = re.compile(r"_sig[12]$")  # in DER, whose length varies
PATTERNS = {
    r"\blnbcrt\w{90,}": "<invoice>",
    r"\bbcrt1q\w{58}\b": "<p2wsh address>",
    r"\bbcrt1q\w{38}\b": "<p2wpkh address>",
    r"\bbcrt1p\w{58}\b": "<p2tr address>",
    r"^2[MN]\w{33}$": "<p2sh address>",
    r"\b[0-9a-f]{64}:\d+": "<outpoint>",
    r"\b(?!0{64})[0-9a-f]{64}\b": "<32 bytes in hex>",
    r"\b[0-9a-f]{67,}\b": "<long hex>",
    r"\b(?!0{64})[0-9a-f]{40,66}\b": "<hex>",
    r"127\.0\.0\.1:\d+": "<host and port>",
}
UNORDERED = {"peers", "nodes", "utxos"}  # lists that LND fills from a map, or by node id
SORTED_BY = (
    "is_our_address",
    "amount",
    "pub_key",
    "capacity",
    "chan_id",
    "channel_id",
    "amount_sat",
    "amt_msat",
)
SHORTEST_RANDOM_BYTES = 22  # a P2WPKH script
MISSING = "<missing>"


class Difference(NamedTuple):
    place: str  # "step: path.of.the.field", with list positions as numbers
    lnd: object
    ours: object

    def __str__(self):
        return (
            f"{self.place}\n    lnd:  {json.dumps(self.lnd)[:300]}\n    ours: {json.dumps(self.ours)[:300]}"
        )


def named(value, names, unordered):
    """With the ids that the story has named replaced, and in an order that does not depend on node ids."""
    if isinstance(value, str):
        for raw in sorted(names, key=len, reverse=True):
            value = value.replace(raw, names[raw])
        return value
    if isinstance(value, list):
        return [named(each, names, unordered) for each in value]
    if not isinstance(value, dict):
        return value
    found = {named(key, names, ()): named(each, names, unordered) for key, each in value.items()}
    for key in found.keys() & {*UNORDERED, *unordered}:
        if isinstance(found[key], list):
            found[key].sort(key=_sort_key)
    if found.get("node1_pub", "") > found.get("node2_pub", ""):
        swap = {"node1": "node2", "node2": "node1"}
        return {swap.get(key[:5], key[:5]) + key[5:]: each for key, each in found.items()}
    return found


def _sort_key(entry):
    keys = [str(entry.get(key)) for key in SORTED_BY] if isinstance(entry, dict) else []
    return keys, _vague("", json.dumps(entry, sort_keys=True))


def _vague(field, value):
    """What is left to compare of a time, an index or a random id: its unit, or its length."""
    if str(value).isdecimal() and int(value):
        if TIME.search(field) and int(value) > 10**9:
            return f"<time of {len(str(value))} digits>"
        if INDEX.search(field):
            return "<index>"
        if field in BYTE_COUNTS:
            return "<some bytes>"
    if not isinstance(value, str):
        return value
    for pattern, name in PATTERNS.items():
        value = re.sub(pattern, name, value)
    with suppress(ValueError):
        if len(data := base64.b64decode(value, validate=True)) >= SHORTEST_RANDOM_BYTES and any(data):
            return "<signature>" if SIGNATURE.search(field) else f"<{len(data)} bytes>"
    return value


def differences(place, lnd, ours, whole, field=""):
    joint = "." if field else " "
    if field in whole:
        if lnd != ours:
            yield Difference(place, lnd, ours)
    elif isinstance(lnd, dict) and isinstance(ours, dict) and ("error" in lnd) == ("error" in ours):
        for key in lnd | ours:
            yield from differences(
                f"{place}{joint}{key}", lnd.get(key, MISSING), ours.get(key, MISSING), whole, key
            )
    elif isinstance(lnd, list) and isinstance(ours, list):
        for number in range(max(len(lnd), len(ours))):
            pair = (side[number] if number < len(side) else MISSING for side in (lnd, ours))
            yield from differences(f"{place}{joint}{number}", *pair, whole, field or "list")
    elif _vague(field, lnd) != _vague(field, ours):
        yield Difference(place if field else f"{place} all", lnd, ours)


def compare(lnd, ours, unordered=(), whole=()):
    """Of two records, {"steps": ..., "names": ...}. A list or map named in `whole` counts as one field."""
    one, other = (named(side["steps"], side["names"], unordered) for side in (lnd, ours))
    for label in one | other:
        yield from differences(f"{label}:", one.get(label, MISSING), other.get(label, MISSING), whole)
