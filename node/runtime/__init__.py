"""The I/O layer: sockets, clock, randomness, TLS, HTTP, logging and metrics."""
