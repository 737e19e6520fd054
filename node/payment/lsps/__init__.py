"""What a Lightning service provider and its clients say to each other: LSPS0, 1 and 2 (bLIPs 50 to 52)."""
