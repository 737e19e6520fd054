"""Nodes of other implementations, started and commanded like our own."""
