"""Dual funding: BOLT 2, channel establishment version 2."""
