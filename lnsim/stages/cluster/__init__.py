"""A cluster of real processes: started, measured, killed, and none left behind."""
