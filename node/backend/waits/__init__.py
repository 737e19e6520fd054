"""Finds and times what is waiting for another party. The rules are in `node.backend.wait_table`."""
