"""Workers, which host hundreds of simulated nodes and light peers in one process, and handles to them."""
