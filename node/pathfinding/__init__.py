"""Pathfinding: routes over the public graph, and what payments showed of its liquidity."""
