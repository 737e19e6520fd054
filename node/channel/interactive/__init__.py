"""Interactive transaction construction (BOLT 2), shared by dual funding and splicing."""
