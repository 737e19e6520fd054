"""Nodes of other implementations (LND, Core Lightning, Eclair, LDK, Electrum), started and driven by us."""
