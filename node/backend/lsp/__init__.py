"""Wallets as customers: channels sold by LSPS1 and LSPS2, and forwards held for wallets that are offline."""
