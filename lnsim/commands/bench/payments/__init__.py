"""`lnsim bench payments`: how many of our payments arrive on a graph with hidden balances."""
