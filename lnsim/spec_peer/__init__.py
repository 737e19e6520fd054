"""A channel peer that does whatever the BOLTs allow, and the runs that test the node against it.

It shares the codec, the cryptography and the transaction builders with the node, and nothing of `node.channel`.
"""
