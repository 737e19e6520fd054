"""The wallet's keys: BIP 84 and BIP 86 accounts under the BIP 32 root of the node's recovery words."""

from typing import Any, Literal, NamedTuple

import wallycore as wally
from msgspec import Struct

from node.bitcoin.addresses import address_of
from node.bitcoin.scripts import OP_0, OP_1, PUSH_20, PUSH_32
from node.crypto.mnemonic import bip39_seed

KeyType = Literal["bech32", "bech32m"]  # bitcoind's names for P2WPKH and P2TR

PURPOSES: dict[KeyType, int] = {"bech32": 84, "bech32m": 86}
FUNCTIONS: dict[KeyType, str] = {"bech32": "wpkh", "bech32m": "tr"}  # of descriptors
HARDENED = 1 << 31

_PRIVATE, _PUBLIC = wally.BIP32_FLAG_KEY_PRIVATE, wally.BIP32_FLAG_KEY_PUBLIC


class AddressBranch(NamedTuple):
    """One sequence of addresses."""

    address_type: KeyType
    is_change: bool


class KeyPath(NamedTuple):
    address_type: KeyType
    is_change: bool
    number: int  # BIP 44's address index

    @property
    def branch(self) -> AddressBranch:
        return AddressBranch(self.address_type, self.is_change)


BRANCHES = tuple(AddressBranch(kind, is_change) for kind in PURPOSES for is_change in (False, True))


class OutputDescriptor(Struct, frozen=True):
    text: str  # with its checksum
    address_type: KeyType
    is_change: bool

    @property
    def branch(self) -> AddressBranch:
        return AddressBranch(self.address_type, self.is_change)


class Keychain:
    """Derives the wallet's keys and scripts. Printing it shows no secret."""

    def __init__(self, seed: bytes, network: str) -> None:
        self.network = network
        is_main = network == "mainnet"
        self._coin_type = 0 if is_main else 1
        version = wally.BIP32_VER_MAIN_PRIVATE if is_main else wally.BIP32_VER_TEST_PRIVATE
        root = wally.bip32_key_from_seed(bip39_seed(seed), version, 0)
        self.fingerprint = bytes(wally.bip32_key_get_fingerprint(root)).hex()
        self._accounts = {
            kind: wally.bip32_key_from_parent_path(
                root, [HARDENED + purpose, HARDENED + self._coin_type, HARDENED], _PRIVATE
            )
            for kind, purpose in PURPOSES.items()
        }
        self._branches = {
            each: wally.bip32_key_from_parent(self._accounts[each.address_type], each.is_change, _PRIVATE)
            for each in BRANCHES
        }

    def account_path(self, address_type: KeyType) -> str:
        return f"m/{PURPOSES[address_type]}'/{self._coin_type}'/0'"

    def xpub(self, address_type: KeyType) -> str:
        return str(wally.bip32_key_to_base58(self._accounts[address_type], _PUBLIC))

    def descriptors(self, *, private: bool = False) -> list[OutputDescriptor]:
        """The descriptors, as Bitcoin Core imports them. The `private` ones can spend the funds."""
        found = []
        for kind, is_change in BRANCHES:
            origin = self.fingerprint + self.account_path(kind)[1:].replace("'", "h")
            key = wally.bip32_key_to_base58(self._accounts[kind], _PRIVATE if private else _PUBLIC)
            text = f"{FUNCTIONS[kind]}([{origin}]{key}/{int(is_change)}/*)"
            parsed = wally.descriptor_parse(text, None, wally.WALLY_NETWORK_NONE, 0)
            found.append(
                OutputDescriptor(f"{text}#{wally.descriptor_get_checksum(parsed, 0)}", kind, is_change)
            )
        return found

    def script(self, path: KeyPath) -> bytes:
        point = self.point(path)
        if path.address_type == "bech32":
            return OP_0 + PUSH_20 + bytes(wally.hash160(point))
        return OP_1 + PUSH_32 + bytes(wally.ec_public_key_bip341_tweak(point, None, 0))[1:]

    def address(self, path: KeyPath) -> str:
        address = address_of(self.script(path), self.network)
        assert address is not None, "a witness program has one"
        return address

    def point(self, path: KeyPath) -> bytes:
        return bytes(wally.bip32_key_get_pub_key(self._key(path)))

    def secret(self, path: KeyPath) -> bytes:
        """The key that signs for the output. For Taproot, the tweaked key."""
        secret = self.internal_secret(path)
        return bytes(
            secret if path.address_type == "bech32" else wally.ec_private_key_bip341_tweak(secret, None, 0)
        )

    def internal_secret(self, path: KeyPath) -> bytes:
        """The untweaked private key of `point`."""
        return bytes(wally.bip32_key_get_priv_key(self._key(path)))

    def _key(self, path: KeyPath) -> Any:
        flags = _PRIVATE | wally.BIP32_FLAG_SKIP_HASH
        return wally.bip32_key_from_parent(self._branches[path.branch], path.number, flags)
