"""Invariants that need a view inside the processes of a world."""
