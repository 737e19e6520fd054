"""The backend's channel graph, and the node's own gossip."""
