"""Benchmarks of single parts of the node, for those who change them. `lnsim bench NAME` runs these too."""
