"""A host's side of the cluster: joining, following the membership, standing by, and checking settings on this host."""
