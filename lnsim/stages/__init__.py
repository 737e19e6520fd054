"""Where a scenario runs: real processes, one virtual world, or a node that somebody else started."""
