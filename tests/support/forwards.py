"""HTLCs that Alice sends through a `Bench` to Bob."""

from node.channel import events as ev
from node.crypto import sphinx
from node.crypto.hashes import sha256
from node.wire.bolt4 import HopPayload
from node.wire.codec import encode_tlvs

PREIMAGE, LATE, AGAIN = (sha256(b"gate %d" % n) for n in range(3))
AMOUNT_MSAT, FEE_MSAT = 20_000_000, 5_000


def onion(payment_hash, *hops):
    """The packet, and the secrets that open what comes back."""
    payloads = [(hop, encode_tlvs(payload)) for hop, payload in hops]
    return sphinx.build(sha256(b"session" + payment_hash), payloads, payment_hash)


def forward(bench, preimage):
    """Alice sends an HTLC for Bob."""
    alice, bob = bench.peers
    us, height, payment_hash = bench.backend.node_id, bench.chain.chain.height, sha256(preimage)
    alias = bench.record(bob).channel.alias
    hop = HopPayload(amt_to_forward=AMOUNT_MSAT, outgoing_cltv_value=height + 50, short_channel_id=alias)
    final = HopPayload(amt_to_forward=AMOUNT_MSAT, outgoing_cltv_value=height + 50)
    packet, secrets = onion(payment_hash, (us, hop), (bob.node_id, final))
    add = ev.Add(7, AMOUNT_MSAT + FEE_MSAT, payment_hash, height + 150, packet)
    alice.do(alice.half, add)
    return secrets
