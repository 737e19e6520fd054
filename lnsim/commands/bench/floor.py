"""The lower bound on a forward's CPU time: the cryptography that no relay can avoid."""

import secrets
from statistics import median

from lnsim.commands.bench.measure import timed
from node.crypto import keys, sphinx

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
