"""BOLT 5: classifying a channel's close, and finding the outputs that we can claim. `node.feebump` sets their fees."""
