"""Small signed graphs."""

from gossip_pen import deltas, graph, pen

__all__ = ["deltas", "graph", "pen"]
