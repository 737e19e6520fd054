"""Resolves a blinded path's introduction node, and skips leading hops that are our own."""

from typing import Protocol

from node.errors import ErrorCode, MalformedMessage, Refused
from node.payment.blinded_path import next_path_key, open_hop, unblind
from node.payment.onion_messages import next_hop
from node.wire.blinding import BlindedPath, EncryptedData

MAX_OWN_HOPS = 4  # in a row: each costs us as much as an onion
UNKNOWN = "the blinded path leads to no known node or channel"


class ScidResolver(Protocol):
    """Resolves a short channel id in a blinded path to a node id."""

    def end_of(self, short_channel_id: int, direction: int) -> bytes | None: ...
    def peer_behind(self, short_channel_id: int) -> bytes | None: ...


def resolved(path: BlindedPath, names: ScidResolver) -> BlindedPath:
    """The path with its introduction node as a node id. Raises Refused."""
    named = path.first_channel
    first = path.first_node_id if named is None else names.end_of(*named)
    if first is None:
        raise Refused(UNKNOWN, error_code=ErrorCode.NO_ROUTE)
    return BlindedPath(first, path.first_path_key, path.hops)


def skip_own_hops(
    path: BlindedPath, node_id: bytes, node_secret: bytes, names: ScidResolver
) -> tuple[BlindedPath, tuple[EncryptedData, ...]]:
    """Split off our own leading hops. Returns the rest of the path and their data. Raises Refused.

    The rest starts at a node id. Of a path that ends at us, the last hop remains.
    """
    first: bytes | None = resolved(path, names).first_node_id
    ours: tuple[EncryptedData, ...] = ()
    while first is not None and len(ours) < MAX_OWN_HOPS:
        if first != node_id or len(path.hops) == 1:
            return BlindedPath(first, path.first_path_key, path.hops), ours
        try:
            unblinded = unblind(node_secret, path.first_path_key)
            data = open_hop(unblinded, path.hops[0].encrypted_recipient_data)
            after = next_hop(data)
        except MalformedMessage as error:
            raise Refused(f"the blinded path is invalid: {error}", error_code=ErrorCode.NO_ROUTE) from error
        first = after if isinstance(after, bytes) else names.peer_behind(after)
        path, ours = BlindedPath(node_id, next_path_key(unblinded, data), path.hops[1:]), (*ours, data)
    raise Refused(UNKNOWN, error_code=ErrorCode.NO_ROUTE)
