"""The fee planner: which CPFP child and HTLC transaction gets which UTXO, and what it pays (decision 0041)."""
