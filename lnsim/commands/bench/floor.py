"""The lower bound on a forward's CPU time: the cryptography that no relay can avoid."""

import secrets
from collections.abc import Callable
from statistics import median

from lnsim.commands.bench.measure import timed
from node.crypto import derivation, keys, sphinx

ROUNDS = 9
PER_ROUND = 40
PAYLOAD = bytes(20)  # as long as that of a plain forward


def forward_cpu_ms() -> float:
    """CPU time of two signatures, two verifications and one onion peeled.

    An HTLC is signed and verified once on either channel. The commitments' own signatures and the key derivations
    are left out, since batching spreads them over any number of HTLCs.
    """
    secret, digest = secrets.token_bytes(32), secrets.token_bytes(32)
    point = keys.public_key(secret)
    signature = keys.sign(secret, digest)

    def round_s() -> float:
        # each onion is new, so no cache helps
        onions = [
            sphinx.build(secrets.token_bytes(32), [(point, PAYLOAD)] * 2, digest)[0] for _ in range(PER_ROUND)
        ]

        def forwards() -> None:
            for onion in onions:
                for _ in ("incoming", "outgoing"):
                    keys.sign(secret, digest)
                    keys.verify(point, digest, signature)
                sphinx.peel(secret, onion, digest)

        return timed(PER_ROUND, forwards).seconds

    return median(round_s() for _ in range(ROUNDS)) / PER_ROUND * 1_000


def commitments_cpu_ms(signed: float, verified: float) -> float:
    """CPU time of the cryptography that `forward_cpu_ms` leaves out, for so many commitments of a forward.

    Each has a signature, a revocation key, a delayed key, and a per-commitment point to make or check. At
    least every other one has HTLCs, and so two more keys.
    """
    secret, digest = secrets.token_bytes(32), secrets.token_bytes(32)
    basepoint, signature = keys.public_key(secret), keys.sign(secret, digest)

    def derive() -> None:
        point = keys.public_key(secrets.token_bytes(32))  # a new one, so no cache helps
        derivation.derive_revocation_public_key(basepoint, point, base_secret=secret)
        derivation.derive_public_key(basepoint, point)

    htlc_key_ms = _cpu_ms(lambda: keys.tweak_add_point(basepoint, digest))
    return (
        (signed + verified) * (_cpu_ms(derive) + htlc_key_ms)
        + signed * _cpu_ms(lambda: keys.sign(secret, digest))
        + verified * _cpu_ms(lambda: keys.verify(basepoint, digest, signature))
    )


def _cpu_ms(work: Callable[[], object]) -> float:
    rounds = (timed(PER_ROUND, lambda: [work() for _ in range(PER_ROUND)]) for _ in range(ROUNDS))
    return 1_000 / median(each.per_s for each in rounds)
