"""The messages between a Lightning service provider and its clients: LSPS0, 1 and 2 (bLIPs 50 to 52)."""
