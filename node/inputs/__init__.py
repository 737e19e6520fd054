"""Shared by all programs: parsers of what people type, paste and save, and safe output to terminals and logs."""
