"""Workloads that negotiate a funding transaction with the peer: splices and dual-funded opens."""
