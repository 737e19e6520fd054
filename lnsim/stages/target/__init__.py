"""A node of whatever kind that somebody else started."""
