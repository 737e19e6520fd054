"""`lnsim record`: turns a real node's forwarding history into a scenario that replays it."""
