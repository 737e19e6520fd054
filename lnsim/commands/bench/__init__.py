"""Benchmarks. Each is measured against a baseline in the same run, so machine speed and load cancel out."""
