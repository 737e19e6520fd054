"""Cluster membership: members, join tokens, revocations and the CA."""
