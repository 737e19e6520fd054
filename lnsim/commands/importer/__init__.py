"""`lnsim import`: the neighbourhood of one node of a real or simulated network, as a scenario."""
