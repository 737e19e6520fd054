"""A blinded path with its payinfo. Separate, so that decoding an invoice does not load pathfinding."""

from msgspec import Struct

from node.crypto.hashes import sha256
from node.wire.blinding import BlindedPath, BlindedPayInfo
from node.wire.codec import encode_record


class BlindedPaymentPath(Struct, frozen=True):
    path: BlindedPath
    info: BlindedPayInfo

    @property
    def short_channel_id(self) -> int:
        """A virtual SCID: above every real one, and different for each path."""
        return 1 << 63 | int.from_bytes(sha256(encode_record(self.path))[:8], "big")
