"""A regtest network that a developer keeps and changes: `lnsim up` and `lnsim net`. docs/dev-network.md is its guide."""
