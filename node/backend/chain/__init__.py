"""The chain side of the backend: following bitcoind, the wallet, broadcasts and sweeps."""
