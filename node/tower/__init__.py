"""The watchtower: stores its clients' encrypted justice kits, and broadcasts one when a block has a breach."""
