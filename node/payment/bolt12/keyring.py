"""Derives the keys and path_ids of offers, refunds and invoice requests from the node key."""

from node.crypto.hashes import hkdf, hmac_sha256
from node.crypto.keys import public_key

METADATA_SIZE = 16
PATH_ID_SIZE = 16


class OfferKeys:
    """Keys and path_ids follow from the node key and the metadata, so none is stored."""

    def __init__(self, node_secret: bytes) -> None:
        self._node_secret = node_secret
        self._base = hkdf(node_secret, b"bolt12")
        self.node_id = public_key(node_secret)

    def secret(self, metadata: bytes, *, is_hidden: bool) -> bytes:
        """That of offer_issuer_id or invreq_payer_id. A hidden one cannot be linked to the node."""
        return hmac_sha256(self._base, b"key" + metadata) if is_hidden else self._node_secret

    def path_id(self, metadata: bytes) -> bytes:
        """In the offer_paths or invreq_paths that go with this metadata, and in no others."""
        return hmac_sha256(self._base, b"path" + metadata)[:PATH_ID_SIZE]
