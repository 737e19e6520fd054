"""Peer connections: sessions, message dispatch, reconnection and onion messages."""
