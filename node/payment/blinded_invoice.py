"""Stateless invoices: the invoice's data travels in the path_id of its blinded paths until it is paid.

The preimage is an HMAC of the path_id. So an HTLC whose payment hash fits its path_id proves that we wrote that path_id.
"""

import struct
from collections.abc import Sequence

from msgspec import Struct

from node.channel.deadlines import MIN_FINAL_BLOCKS
from node.crypto.hashes import hmac_sha256, sha256
from node.payment.blinded_htlc import payment_secret
from node.payment.blinded_path import aggregate, make_path
from node.payment.invoice_fields import Bolt11RouteHintHop
from node.payment.receive import InvoiceParams
from node.wire.blinding import BlindedPath, BlindedPayInfo, EncryptedData, PaymentConstraints, PaymentRelay

MAX_ORIGIN_BYTES = 300  # with it, a path takes about 750 of an onion's 1,300 bytes
NONCE_SIZE = 16
MAX_MSAT = 21 * 10**17
# A payer cannot be told that its expiry was too soon, so it is asked for more, in case a block comes meanwhile.
FINAL_CLTV_DELTA = MIN_FINAL_BLOCKS + 3
SHADOW_BLOCKS = 1_008  # that a payer may add to the expiry to hide the route's length
FAST_BLOCK_S = 300

_VERSION = 0
_HEAD = struct.Struct(f">B{NONCE_SIZE}sQQI")
_DUMMY_RELAY = PaymentRelay(0, 0, 0)


class StatelessInvoice(Struct, frozen=True):
    """The invoice data that is encoded in a path_id."""

    nonce: bytes
    amount_msat: int
    created_at_s: int
    expiry_s: int
    origin: bytes  # what the invoice is for, as encoded by the caller

    @property
    def path_id(self) -> bytes:
        return (
            _HEAD.pack(_VERSION, self.nonce, self.amount_msat, self.created_at_s, self.expiry_s) + self.origin
        )

    def promise(self, key: bytes) -> InvoiceParams:
        return InvoiceParams(
            preimage=preimage(key, self.path_id),
            payment_secret=payment_secret(self.path_id),
            amount_msat=self.amount_msat,
            expires_at_s=self.created_at_s + self.expiry_s,
            min_final_cltv_expiry_delta=MIN_FINAL_BLOCKS,
        )


class BlindedInvoiceFields(Struct, frozen=True):
    """The fields that go into the invoice. Each path has its payinfo."""

    payment_hash: bytes
    created_at_s: int
    expiry_s: int
    paths: tuple[BlindedPath, ...]
    payinfos: tuple[BlindedPayInfo, ...]


class IntroductionHop(Struct, frozen=True):
    """A peer as introduction node, with its routing policy for its channel to us."""

    hop: Bolt11RouteHintHop
    htlc_minimum_msat: int
    htlc_maximum_msat: int


def preimage(key: bytes, path_id: bytes) -> bytes:
    return hmac_sha256(key, path_id)


def verify_path_id(key: bytes, path_id: bytes, payment_hash: bytes) -> StatelessInvoice | None:
    """Decode a path_id; None unless we issued it for this payment hash."""
    if sha256(preimage(key, path_id)) != payment_hash:  # bolt4.blinded.path_id
        return None
    _, nonce, amount_msat, created_at_s, expiry_s = _HEAD.unpack_from(path_id)
    return StatelessInvoice(nonce, amount_msat, created_at_s, expiry_s, path_id[_HEAD.size :])


def is_encodable(hop: Bolt11RouteHintHop) -> bool:
    """Whether a path that begins with this hop has room for its CLTV delta."""
    return FINAL_CLTV_DELTA + hop.cltv_expiry_delta < 1 << 16


def payment_path(
    session_key: bytes,
    node_id: bytes,
    ticket: StatelessInvoice,
    height: int,
    entrance: IntroductionHop | None,
    dummy_hops: int = 0,
) -> tuple[BlindedPath, BlindedPayInfo]:
    """A blinded path to us, from `entrance` or ourselves. Raises Refused if its fees cannot be encoded."""
    last_expiry = height + ticket.expiry_s // FAST_BLOCK_S + FINAL_CLTV_DELTA + SHADOW_BLOCKS
    ours = PaymentConstraints(last_expiry, 1)
    dummy = EncryptedData(next_node_id=node_id, payment_relay=_DUMMY_RELAY, payment_constraints=ours)
    final = EncryptedData(path_id=ticket.path_id, payment_constraints=ours)
    hops = [(node_id, data) for data in (*[dummy] * dummy_hops, final)]
    relays: Sequence[PaymentRelay] = ()
    least_msat, most_msat = 1, MAX_MSAT
    if entrance is not None:  # bolt4.blinded.paths
        hop, least_msat, most_msat = entrance.hop, entrance.htlc_minimum_msat, entrance.htlc_maximum_msat
        relays = (PaymentRelay(hop.cltv_expiry_delta, hop.fee_proportional_millionths, hop.fee_base_msat),)
        first = EncryptedData(
            short_channel_id=hop.short_channel_id,
            payment_relay=relays[0],
            payment_constraints=PaymentConstraints(last_expiry + hop.cltv_expiry_delta, least_msat),
        )
        hops.insert(0, (hop.node_id, first))
    return make_path(session_key, hops), aggregate(relays, FINAL_CLTV_DELTA, least_msat, most_msat)
