"""`make demo`: a cluster under load, with keys that inject faults, and a final summary."""
