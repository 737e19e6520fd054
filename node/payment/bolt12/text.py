"""BOLT 12 strings: a prefix and Bech32 characters, without a checksum."""

import re

from bech32 import CHARSET, convertbits

from node.errors import MalformedMessage

OFFER, REQUEST, INVOICE = "lno", "lnr", "lni"
MAX_LENGTH = 60_000  # characters: more than an onion message holds

_JOIN = re.compile(r"(?<=[0-9a-z])\+\s*(?=[0-9a-z])", re.ASCII)


def encode(prefix: str, data: bytes) -> str:
    groups = convertbits(data, 8, 5)
    assert groups is not None
    return f"{prefix}1{''.join(CHARSET[each] for each in groups)}"  # bolt12.text.write


def decode(text: str) -> tuple[str, bytes]:
    """The prefix and the TLV stream. Raises MalformedMessage."""
    if len(text) > MAX_LENGTH:
        raise MalformedMessage(f"it has {len(text):,} characters, and the limit is {MAX_LENGTH:,}")
    if not text.isascii() or text not in (text.lower(), text.upper()):  # bolt12.text.case
        raise MalformedMessage("it is not ASCII in one case")
    prefix, _, body = _JOIN.sub("", text.lower()).partition("1")  # bolt12.text.join
    if prefix not in (OFFER, REQUEST, INVOICE):
        raise MalformedMessage("it does not begin with lno1, lnr1 or lni1")
    groups = [CHARSET.find(each) for each in body]
    if -1 in groups:
        raise MalformedMessage(f"{body[groups.index(-1)]!r} is not a Bech32 character")
    data = convertbits(groups, 5, 8, pad=False)
    if data is None:
        raise MalformedMessage("its padding is wrong, so a character is missing or extra")
    return prefix, bytes(data)
