"""Starting, supervising and calling real processes."""
