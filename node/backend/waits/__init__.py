"""Finds and times what is waiting for another party. The rules are in `node.waits.wait_table`."""
