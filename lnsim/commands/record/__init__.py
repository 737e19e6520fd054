"""`lnsim record`: what a real node forwarded becomes a scenario that does the same again."""
