"""Tells from the chain alone whether the spend of a funding output may be a splice."""

from node.bitcoin.transaction import parse

_COMMITMENT_BYTES = 0x80, 0x20  # BOLT 3: the upper bytes of a commitment's sequence and locktime
_P2WSH_START, _P2WSH_SIZE = b"\x00\x20", 34


def splice_outputs(tx: bytes) -> list[int]:
    """The indices of the outputs that may be the channel's next funding. A mutual close to a P2WSH address has one too."""
    parsed = parse(tx)
    if (
        len(parsed.inputs) == 1
        and (parsed.inputs[0].sequence >> 24, parsed.locktime >> 24) == _COMMITMENT_BYTES
    ):
        return []
    scripts = (output.script for output in parsed.outputs)
    return [
        n
        for n, script in enumerate(scripts)
        if len(script) == _P2WSH_SIZE and script.startswith(_P2WSH_START)
    ]
