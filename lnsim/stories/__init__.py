"""Random stories between two real Lightning nodes: `lnsim explore --against`."""
