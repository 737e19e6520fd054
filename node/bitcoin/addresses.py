"""The address of an output script."""

import wallycore

from node.bitcoin.scripts import is_witness_program

PREFIXES = {"mainnet": "bc", "regtest": "bcrt"}  # every other network has testnet's


def address_of(script: bytes, network: str) -> str | None:
    """None for a script that has no address, such as OP_RETURN."""
    is_main = network == "mainnet"
    base58 = wallycore.WALLY_NETWORK_BITCOIN_MAINNET if is_main else wallycore.WALLY_NETWORK_BITCOIN_TESTNET
    try:
        if is_witness_program(script):
            return str(wallycore.addr_segwit_from_bytes(script, PREFIXES.get(network, "tb"), 0))
        return str(wallycore.scriptpubkey_to_address(script, base58))
    except ValueError:
        return None
