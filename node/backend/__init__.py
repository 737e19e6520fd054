"""The backend: channels, payments, the graph, the chain, the wallet, the store and the API."""
