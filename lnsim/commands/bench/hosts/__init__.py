"""Benchmarks of how load divides between the backend and its frontends."""
