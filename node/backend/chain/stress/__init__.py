"""The stress test: force closes at a given feerate, and the HTLC limit that follows from it."""
