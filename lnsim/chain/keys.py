"""A wallet's keys: BIP 84, 86 and 49 accounts and their addresses on regtest."""

from collections import Counter
from hashlib import sha256

import wallycore as wally
from msgspec import Struct

HRP = "bcrt"
HARDENED = 0x80000000
BECH32, BECH32M, P2SH_SEGWIT = "bech32", "bech32m", "p2sh-segwit"
PURPOSES = {BECH32: 84, BECH32M: 86, P2SH_SEGWIT: 49}  # by address type
ECDSA = wally.EC_FLAG_ECDSA | wally.EC_FLAG_GRIND_R


class KeyOrigin(Struct, frozen=True):
    """A key's derivation: the address type's account, the branch (1 for change) and the index."""

    branch: int
    index: int
    kind: str = BECH32

    @property
    def path(self) -> str:
        return f"m/{PURPOSES[self.kind]}'/1'/0'/{self.branch}/{self.index}"


class WalletKeys:
    """All keys of one wallet, derived from one seed."""

    def __init__(self, seed: bytes) -> None:
        self._master = wally.bip32_key_from_seed(sha256(seed).digest(), wally.BIP32_VER_TEST_PRIVATE, 0)
        self.fingerprint: bytes = bytes(wally.bip32_key_get_fingerprint(self._master))
        self._branches: dict[tuple[str, int], object] = {}
        self._public: dict[KeyOrigin, bytes] = {}
        self.used = Counter[tuple[str, int]]()  # by address type and branch
        self.places: dict[bytes, KeyOrigin] = {}

    def new_script(self, *, change: bool, kind: str = BECH32) -> bytes:
        """The next unused output script."""
        place = KeyOrigin(int(change), self.used[kind, change], kind)
        self.used[kind, change] += 1
        script = self.program(place)
        if kind == P2SH_SEGWIT:
            script = b"\xa9\x14" + bytes(wally.hash160(script)) + b"\x87"
        self.places[script] = place
        return script

    def program(self, place: KeyOrigin) -> bytes:
        """The witness program as a script: the output script, or what P2SH wraps."""
        if place.kind == BECH32M:
            return b"\x51\x20" + bytes(wally.ec_public_key_bip341_tweak(self.public(place), None, 0))[1:]
        return b"\x00\x14" + bytes(wally.hash160(self.public(place)))

    def xpub(self, kind: str) -> str:
        return str(wally.bip32_key_to_base58(self._account(kind), wally.BIP32_FLAG_KEY_PUBLIC))

    def private_descriptor_key(self, kind: str) -> str:
        """The root's xprv with the account's path, as `listdescriptors` shows it."""
        return (
            f"{wally.bip32_key_to_base58(self._master, wally.BIP32_FLAG_KEY_PRIVATE)}/{PURPOSES[kind]}h/1h/0h"
        )

    def public(self, place: KeyOrigin) -> bytes:
        if place not in self._public:
            self._public[place] = bytes(wally.bip32_key_get_pub_key(self._key(place)))
        return self._public[place]

    def secret(self, place: KeyOrigin) -> bytes:
        return bytes(wally.bip32_key_get_priv_key(self._key(place)))

    def sign(self, place: KeyOrigin, digest: bytes) -> bytes:
        """Without the sighash byte: DER with low S and low R, or Schnorr for Taproot's key path."""
        if place.kind == BECH32M:
            tweaked = wally.ec_private_key_bip341_tweak(self.secret(place), None, 0)
            return bytes(wally.ec_sig_from_bytes(tweaked, digest, wally.EC_FLAG_SCHNORR))
        return bytes(wally.ec_sig_to_der(wally.ec_sig_from_bytes(self.secret(place), digest, ECDSA)))

    def _account(self, kind: str) -> object:
        path = [PURPOSES[kind] | HARDENED, 1 | HARDENED, HARDENED]
        return wally.bip32_key_from_parent_path(self._master, path, wally.BIP32_FLAG_KEY_PRIVATE)

    def _key(self, place: KeyOrigin) -> object:
        branch, private = (place.kind, place.branch), wally.BIP32_FLAG_KEY_PRIVATE
        if branch not in self._branches:
            self._branches[branch] = wally.bip32_key_from_parent(
                self._account(place.kind), place.branch, private
            )
        return wally.bip32_key_from_parent(self._branches[branch], place.index, private)


def address_of(script: bytes) -> str | None:
    """The address of an output script, if it has one."""
    try:
        if script[:1] in (b"\x00", b"\x51"):
            return str(wally.addr_segwit_from_bytes(script, HRP, 0))
        return str(wally.scriptpubkey_to_address(script, wally.WALLY_NETWORK_BITCOIN_REGTEST))
    except ValueError:
        return None


def script_of(address: str) -> bytes | None:
    """The output script of an address of this chain."""
    try:
        if address.lower().startswith(HRP + "1"):
            return bytes(wally.addr_segwit_to_bytes(address, HRP, 0))
        return bytes(wally.address_to_scriptpubkey(address, wally.WALLY_NETWORK_BITCOIN_REGTEST))
    except ValueError:
        return None
