"""Cooperative close: shutdown and both fee negotiations."""
