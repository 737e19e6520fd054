"""What is waiting for somebody else now, and for how long. The rules are in `node.backend.wait_table`."""
