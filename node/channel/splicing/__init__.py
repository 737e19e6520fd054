"""Quiescence and splicing (BOLT 2): replacing the funding output of a channel that stays in use."""
