"""The `lnsim` command line, and what only its commands use."""
