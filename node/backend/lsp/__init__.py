"""The Lightning service provider (LSP): sells channels, and holds forwards for offline wallets."""
