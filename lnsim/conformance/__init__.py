"""A neighbour that forgives nothing: the rules of BOLT 2 and BOLT 3 once more, written from their text alone.

In a simulated network both ends of a channel run the same code, and forgive each other the same mistakes. This one reads
along on a node's link, and shares nothing with the node but arithmetic on curves, hashes and the form of messages.
"""
