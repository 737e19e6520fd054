"""API clients for nodes that somebody else started: LND, Core Lightning, Eclair and our own."""
