"""What a terminal shows of a cluster."""
