"""The chain client: bitcoind's JSON-RPC."""
