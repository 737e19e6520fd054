"""The public graph: validation, queries and rebroadcast."""
