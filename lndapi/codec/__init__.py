"""Protobuf messages as LND's REST interface reads and writes them."""
