"""World mode, the deterministic simulation: the unchanged node code in one process, on virtual time."""
