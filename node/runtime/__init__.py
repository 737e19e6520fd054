"""The I/O layer: sockets, clock, randomness, configuration, logging and metrics."""
