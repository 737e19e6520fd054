"""Runs the channel state machines, and opens new channels."""
