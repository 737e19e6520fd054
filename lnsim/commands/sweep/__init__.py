"""`lnsim sweep`: one scenario over several values of one field."""
