"""The operator's rules for the channels that peers open, and for what peers add to or take out of a funding."""

from msgspec import Struct


class AdmissionRules(Struct, frozen=True, kw_only=True):
    """Each method returns the reason that the peer is told, or an empty string."""

    min_channel_sat: int = 0
    max_channel_sat: int | None = None
    private_channels: bool = True
    allowed_peers: frozenset[bytes] = frozenset()  # empty: everybody
    refused_peers: frozenset[bytes] = frozenset()
    exempt_peers: frozenset[bytes] = frozenset()  # from the sizes and from `private_channels`

    def open_refusal(self, node_id: bytes, funding_sat: int, *, announce: bool) -> str:
        return (
            self.peer_refusal(node_id, announce=announce)
            or self._too_small(node_id, funding_sat)
            or self._too_large(node_id, funding_sat)
        )

    def peer_refusal(self, node_id: bytes, *, announce: bool = True) -> str:
        """For a channel of any size."""
        if node_id in self.refused_peers:
            return "this node accepts no channels from your node id"
        if self.allowed_peers and node_id not in self.allowed_peers:
            return "this node accepts channels from listed peers only"
        if not (announce or self.private_channels or node_id in self.exempt_peers):
            return "this node accepts no private channels"
        return ""

    def resize_refusal(self, node_id: bytes, change_sat: int, capacity_sat: int) -> str:
        """For a splice or an RBF by which the peer moves `change_sat`, and that results in this capacity.

        Only the limit that it moves towards applies, so a channel that predates the rules can move into them.
        """
        if change_sat > 0:
            return self.peer_refusal(node_id) or self._too_large(node_id, capacity_sat)
        return self._too_small(node_id, capacity_sat) if change_sat else ""

    def capped_sat(self, node_id: bytes, capacity_sat: int) -> int:
        """Return the capacity, or the largest that the peer may have if that is less."""
        if self.max_channel_sat is None or node_id in self.exempt_peers:
            return capacity_sat
        return min(capacity_sat, self.max_channel_sat)

    def _too_small(self, node_id: bytes, capacity_sat: int) -> str:
        if capacity_sat >= self.min_channel_sat or node_id in self.exempt_peers:
            return ""
        return f"a channel of {capacity_sat} sat is below this node's minimum of {self.min_channel_sat} sat"

    def _too_large(self, node_id: bytes, capacity_sat: int) -> str:
        if self.capped_sat(node_id, capacity_sat) == capacity_sat:
            return ""
        return f"a channel of {capacity_sat} sat is above this node's maximum of {self.max_channel_sat} sat"
