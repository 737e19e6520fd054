"""How a command reaches a node: its API, its admin listener, and its settings with or without a backend."""
