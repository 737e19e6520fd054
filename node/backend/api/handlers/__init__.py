"""The handlers of the calls that `node.schema` declares, with the functions that build their results."""
