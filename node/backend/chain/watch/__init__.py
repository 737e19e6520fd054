"""Following blocks and the mempool for the outputs that we watch."""
