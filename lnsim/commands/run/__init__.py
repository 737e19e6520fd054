"""`lnsim run`: its options and its live screen."""
