"""A strict conformance checker: the rules of BOLT 2 and BOLT 3, implemented again from their text alone.

In a simulated network both ends of a channel run the same code, so neither notices a mistake that they share.
This checker taps a node's link. It shares only curve arithmetic, hashes and message formats with the node.
"""
