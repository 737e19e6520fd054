"""`lnnode init` and `lnnode join`: from a fresh host to a running member."""
