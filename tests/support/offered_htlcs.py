"""HTLCs that a peer offers to us as their final hop."""

from node.channel import events as ev
from node.crypto import sphinx
from node.crypto.hashes import sha256
from node.wire.bolt4 import HopPayload
from node.wire.codec import encode_tlvs, split_tlvs
from node.wire.fields import encode_bigsize

PREIMAGE = b"\x21" * 32
HASH = sha256(PREIMAGE)


def offer(rig, peer, payload, blocks, records=()):
    """An HTLC for us, not sent yet."""
    us, expiry = rig.bench.backend.node_id, rig.height + blocks
    stream = sorted([*split_tlvs(encode_tlvs(HopPayload(outgoing_cltv_value=expiry, **payload))), *records])
    raw = b"".join(encode_bigsize(number) + encode_bigsize(len(body)) + body for number, body in stream)
    packet = sphinx.build(rig.bench.runtime.entropy(32), [(us, raw)], HASH)[0]
    peer.do(peer.half, ev.Add(99, payload["amt_to_forward"], HASH, expiry, packet))


def keysend(rig, amount_msat=1_000, blocks=50, records=()):
    offer(rig, rig.alice, {"amt_to_forward": amount_msat, "keysend_preimage": PREIMAGE}, blocks, records)
