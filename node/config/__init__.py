"""The configuration of a frontend, a backend or a standalone node."""
