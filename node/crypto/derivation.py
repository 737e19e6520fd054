"""BOLT 3 key derivation: per-commitment keys, and each channel's secrets from the node's seed."""

from functools import lru_cache

from msgspec import Struct
from msgspec.structs import replace

from node.crypto.hashes import hkdf, sha256
from node.crypto.keys import (
    add_product_and_public_key,
    add_products,
    add_secrets,
    is_valid_secret,
    mul_secrets,
    public_key,
    tweak_add_point,
)
from node.crypto.shachain import FIRST_INDEX, secret_at

# Release 0.1.0 counted key indices up from zero, so a restored database reused them. Random ones start here.
FIRST_DRAWN = 1 << 62

# A commitment's secret and point are needed in three successive rounds. This covers some thousand busy
# channels.
MAX_REMEMBERED = 8_192
# The key that a commitment was just built with also verifies its HTLC signatures.
MAX_RECENT_KEYS = 16


class ChannelKeys(Struct, frozen=True):
    """The secrets of one channel. Its repr hides them."""

    funding_secret: bytes
    revocation_base_secret: bytes
    payment_base_secret: bytes
    delayed_payment_base_secret: bytes
    htlc_base_secret: bytes
    commitment_seed: bytes
    node_secret: bytes

    def __repr__(self) -> str:
        return "ChannelKeys(...)"  # bolt3.secrets.hidden


def node_secret(seed: bytes) -> bytes:
    """The node's key; channels have keys of their own."""
    secret = hkdf(seed, b"lnnode node key")
    assert is_valid_secret(secret), "one seed in 2^128 would not do"
    return secret


def random_key_index(entropy: bytes) -> int:
    """A random key index, so that a restored database cannot reuse one. `entropy` has eight bytes.

    Among a million channels of one seed, the chance of any collision is one in ten million. The index fits
    the signed 64-bit integers of both databases.
    """
    return FIRST_DRAWN | int.from_bytes(entropy, "big") >> 2


def channel_keys(seed: bytes, index: int, node_secret: bytes) -> ChannelKeys:
    """The secrets of the node's channel number `index`; the same seed gives the same ones for ever."""
    info = b"channel" + index.to_bytes(8, "big")
    return ChannelKeys(
        funding_secret=hkdf(seed, info + b"funding"),
        revocation_base_secret=hkdf(seed, info + b"revocation"),
        payment_base_secret=hkdf(seed, info + b"payment"),
        delayed_payment_base_secret=hkdf(seed, info + b"delayed payment"),
        htlc_base_secret=hkdf(seed, info + b"htlc"),
        commitment_seed=hkdf(seed, info + b"commitment"),  # bolt3.secrets.seed
        node_secret=node_secret,
    )


def keys_with(seed: bytes, index: int, node_secret: bytes, remote_node_id: bytes) -> ChannelKeys:
    """The secrets of a channel with this peer.

    Our to_remote key follows from the seed and the peer's id alone, so it can be recovered without the index.
    """
    keys = channel_keys(seed, index, node_secret)
    if index < FIRST_DRAWN:
        return keys
    return replace(keys, payment_base_secret=hkdf(seed, b"payments by " + remote_node_id))


@lru_cache(maxsize=MAX_REMEMBERED)
def per_commitment_secret(seed: bytes, commitment_number: int) -> bytes:
    """The secret of a commitment; the number counts up from zero, BOLT 3's index down from 2^48 - 1."""
    return secret_at(seed, FIRST_INDEX - commitment_number)  # bolt3.secrets.first


@lru_cache(maxsize=MAX_REMEMBERED)
def per_commitment_point(seed: bytes, commitment_number: int) -> bytes:
    return public_key(per_commitment_secret(seed, commitment_number))


@lru_cache(maxsize=MAX_RECENT_KEYS)
def derive_public_key(basepoint: bytes, per_commitment_point: bytes) -> bytes:
    return tweak_add_point(basepoint, sha256(per_commitment_point + basepoint))


def derive_secret(base_secret: bytes, per_commitment_point: bytes) -> bytes:
    return add_secrets(base_secret, sha256(per_commitment_point + _basepoint(base_secret)))


@lru_cache(maxsize=MAX_REMEMBERED)
def _basepoint(base_secret: bytes) -> bytes:
    return public_key(base_secret)


def derive_revocation_public_key(
    revocation_basepoint: bytes,
    per_commitment_point: bytes,
    base_secret: bytes = b"",
    point_secret: bytes = b"",
) -> bytes:
    """The secret of either point gives the same key sooner, and each side of a channel has one of them."""
    base_factor = sha256(revocation_basepoint + per_commitment_point)
    point_factor = sha256(per_commitment_point + revocation_basepoint)
    if base_secret:
        known = mul_secrets(base_secret, base_factor)
        return add_product_and_public_key(per_commitment_point, point_factor, known)
    if point_secret:
        known = mul_secrets(point_secret, point_factor)
        return add_product_and_public_key(revocation_basepoint, base_factor, known)
    return add_products(revocation_basepoint, base_factor, per_commitment_point, point_factor)


def derive_revocation_secret(revocation_base_secret: bytes, per_commitment_secret: bytes) -> bytes:
    basepoint, point = public_key(revocation_base_secret), public_key(per_commitment_secret)
    return revocation_secret_of(revocation_base_secret, basepoint, per_commitment_secret, point)


def revocation_secret_of(base_secret: bytes, basepoint: bytes, secret: bytes, point: bytes) -> bytes:
    """As `derive_revocation_secret`, and much faster, for a caller that has both points."""
    return add_secrets(
        mul_secrets(base_secret, sha256(basepoint + point)), mul_secrets(secret, sha256(point + basepoint))
    )
