"""The highest payment rate that a scenario sustains, and what limits it."""
