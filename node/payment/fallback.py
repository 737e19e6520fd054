"""BOLT 11's fallback field, to and from an on-chain address."""

import wallycore

from node.errors import Invalid
from node.payment.invoice import NETWORKS
from node.payment.invoice_fields import P2PKH, P2SH, InvoiceFallback

OP_1 = 0x51
# What comes before and after the hash in a script
LEGACY_SCRIPTS = {P2PKH: (b"\x76\xa9\x14", b"\x88\xac"), P2SH: (b"\xa9\x14", b"\x87")}


def fallback_of(address: str, network: str) -> InvoiceFallback:
    """Convert an address to a fallback field. `network` is named as in invoices. Raises Invalid."""
    # bolt11.fields.fallback
    try:
        if address.lower().startswith(f"{_prefix(network)}1"):
            script = bytes(wallycore.addr_segwit_to_bytes(address, _prefix(network), 0))
            return InvoiceFallback(script[0] and script[0] - OP_1 + 1, script[2:])
        script = bytes(wallycore.address_to_scriptpubkey(address, _legacy_network(network)))
    except ValueError as error:
        raise Invalid(
            f"fallback_address: {address!r:.100} is not a {network} address; check it for typos"
        ) from error
    version = P2PKH if script.startswith(LEGACY_SCRIPTS[P2PKH][0]) else P2SH
    before, after = LEGACY_SCRIPTS[version]
    return InvoiceFallback(version, script[len(before) : -len(after)])


def fallback_address(fallback: InvoiceFallback, network: str) -> str:
    if fallback.version in LEGACY_SCRIPTS:
        before, after = LEGACY_SCRIPTS[fallback.version]
        script = before + fallback.program + after
        return str(wallycore.scriptpubkey_to_address(script, _legacy_network(network)))
    opcode = fallback.version and OP_1 + fallback.version - 1
    script = bytes((opcode, len(fallback.program))) + fallback.program
    return str(wallycore.addr_segwit_from_bytes(script, _prefix(network), 0))


def _prefix(network: str) -> str:
    return NETWORKS["testnet" if network == "signet" else network]


def _legacy_network(network: str) -> int:
    is_main = network == "bitcoin"
    return int(
        wallycore.WALLY_NETWORK_BITCOIN_MAINNET if is_main else wallycore.WALLY_NETWORK_BITCOIN_TESTNET
    )
