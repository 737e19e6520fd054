"""`make demo`: a cluster under load, the keys that break it, and what it proves."""
