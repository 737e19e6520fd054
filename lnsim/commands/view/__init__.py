"""The live terminal view of a cluster."""
