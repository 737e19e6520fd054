"""Pathfinding: routes over the public graph, and liquidity estimates from past payments."""
