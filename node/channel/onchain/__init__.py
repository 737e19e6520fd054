"""BOLT 5: what a spent funding output means, and what can be claimed from it."""
