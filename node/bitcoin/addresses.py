"""On-chain addresses and their networks."""

import wallycore

from node.bitcoin.scripts import is_witness_program

PREFIXES = {"mainnet": "bc", "testnet": "tb", "testnet4": "tb", "signet": "tb", "regtest": "bcrt"}


def address_of(script: bytes, network: str) -> str | None:
    """None for a script that has no address, such as OP_RETURN."""
    try:
        if is_witness_program(script):
            return str(wallycore.addr_segwit_from_bytes(script, PREFIXES[network], 0))
        return str(wallycore.scriptpubkey_to_address(script, _base58(network)))
    except ValueError:
        return None


def script_of(address: str, network: str) -> bytes | None:
    """None if it is not an address of this network."""
    prefix = PREFIXES[network]
    try:
        if address.lower().startswith(f"{prefix}1"):
            return bytes(wallycore.addr_segwit_to_bytes(address, prefix, 0))
        return bytes(wallycore.address_to_scriptpubkey(address, _base58(network)))
    except ValueError:
        return None


def networks_of(address: str) -> list[str]:
    """The networks on which the address is valid."""
    return [network for network in PREFIXES if script_of(address, network) is not None]


def _base58(network: str) -> int:
    is_main = network == "mainnet"
    return int(
        wallycore.WALLY_NETWORK_BITCOIN_MAINNET if is_main else wallycore.WALLY_NETWORK_BITCOIN_TESTNET
    )
