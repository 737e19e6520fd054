"""Storage: the databases, the group-commit journal, and leader election."""
