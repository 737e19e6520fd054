"""Runs against external nodes of any implementation, which somebody else has started."""
