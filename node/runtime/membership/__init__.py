"""A member's side of joining a cluster and following its membership."""
