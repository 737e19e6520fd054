"""Starts, measures, kills and cleans up a cluster of real processes."""
