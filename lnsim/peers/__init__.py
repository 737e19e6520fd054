"""The peers of the node under test: our own nodes, light peers and other implementations."""
