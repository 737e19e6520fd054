"""Feature bits under LND's names."""

from collections.abc import Iterable

from lndapi.protos import lightning_pb2 as ln

PAIRS = {
    0: "data-loss-protect",
    4: "upfront-shutdown-script",
    6: "gossip-queries",
    8: "tlv-onion",
    12: "static-remote-key",
    14: "payment-addr",
    16: "multi-path-payments",
    18: "wumbo-channels",
    20: "anchor-commitments",
    22: "anchors-zero-fee-htlc-tx",
    24: "route-blinding",
    26: "shutdown-any-segwit",
    30: "amp",
    34: "quiescence",
    38: "onion-messages",
    44: "explicit-commitment-type",
    46: "scid-alias",
    48: "payment-metadata",
    50: "zero-conf",
    54: "keysend",
    60: "rbf-coop-close",
    80: "simple-taproot-chans",
    160: "rbf-coop-close-x",
    180: "simple-taproot-chans-x",
    260: "accountable-x",
    262: "bolt-11-blinded-paths",
    2022: "script-enforced-lease",
}
NAMES = {even + odd: name for even, name in PAIRS.items() for odd in (0, 1)} | {
    3: "initial-routing-sync",
    2025: "taproot-overlay-chans",
    2026: "taproot-overlay-chans",
}


def feature_map(bits: int | Iterable[int]) -> dict[int, ln.Feature]:
    """LND's feature map, from a bit field or from bit numbers."""
    numbers = [bit for bit in range(bits.bit_length()) if bits >> bit & 1] if isinstance(bits, int) else bits
    return {
        bit: ln.Feature(name=NAMES.get(bit, "unknown"), is_required=bit % 2 == 0, is_known=bit in NAMES)
        for bit in numbers
    }
