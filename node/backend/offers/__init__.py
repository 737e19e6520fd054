"""BOLT 12 offers and refunds: ours, and those of others."""
